# With these, the generator gives types to the items of streams and to events.
content_type_overrides:
  application/x-ndjson: application/json
  text/event-stream: application/json
# By default all fixes of ruff run, and one of them writes types that mypy refuses.
post_hooks:
  - ruff check --fix-only --select=F401,I .
  - ruff format .
