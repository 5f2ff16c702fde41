"""Checks that each link and image within a built site leads to a file and its anchor."""

import sys
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit


class Page(HTMLParser):
    def __init__(self, file: Path) -> None:
        super().__init__()
        self.ids: set[str] = set()
        self.links: list[str] = []
        self.feed(file.read_text(encoding="utf-8"))

    def handle_starttag(self, tag: str, attrs: list) -> None:
        self.ids.update(value for name, value in attrs if name == "id")
        if tag != "base":
            self.links += [value for name, value in attrs if name in ("href", "src")]


def check(site: Path) -> None:
    pages = {file: Page(file) for file in site.rglob("*.html")}
    count = 0
    dead = []
    for file, page in sorted(pages.items()):
        for url in map(urlsplit, page.links):
            if url.scheme or url.netloc:
                continue
            count += 1
            target = (file.parent / unquote(url.path)).resolve() if url.path else file
            has_anchor = not url.fragment or (target in pages and unquote(url.fragment) in pages[target].ids)
            if not (target.is_file() and target.is_relative_to(site) and has_anchor):
                dead.append(f"dead link in {file.relative_to(site)}: {url.geturl()}")
    if dead or not count:
        sys.exit("\n".join(dead) or f"no links found in {site}")
    print(f"All {count} links in {len(pages)} pages resolve. Open {site / 'index.html'}.")


if __name__ == "__main__":
    check(Path(sys.argv[1]).resolve())
