//! Finds the documentation of an argument.

use super::MethodInfo;

/// The doc comment on the argument itself, or else its item in a list of the method's doc comment,
/// which by rustdoc's convention reads ``* `id` - The id of the order.``
pub(crate) fn argument_docs(method: &MethodInfo, name: &str) -> Option<String> {
    let source = method.source();
    let inline = source.argument_docs.iter().find(|(argument, _)| *argument == name);
    inline.map(|(_, docs)| (*docs).to_owned()).or_else(|| list_item(source.docs, name))
}

fn list_item(docs: &str, name: &str) -> Option<String> {
    let mut lines = docs.lines();
    let first = lines.find_map(|line| {
        let item = line.trim_start().strip_prefix(['*', '-'])?.trim_start();
        let rest = item.strip_prefix('`')?.strip_prefix(name)?.strip_prefix('`')?;
        rest.trim_start().strip_prefix(['-', ':', '–', '—'])
    })?;
    let rest = lines
        .map(str::trim)
        .take_while(|line| !line.is_empty() && !line.starts_with(['*', '-', '#']));
    Some(rest.fold(first.trim().to_owned(), |text, line| format!("{text} {line}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_item_ends_at_the_next_item_or_paragraph() {
        let docs = "Finds `id`.\n\n* `id` - The id,\n  from 1.\n- `ids`: Several.\n\nMore.\n* `all` is a word";
        assert_eq!(list_item(docs, "id").as_deref(), Some("The id, from 1."));
        assert_eq!(list_item(docs, "ids").as_deref(), Some("Several."));
        assert_eq!((list_item(docs, "all"), list_item(docs, "i")), (None, None));
    }
}
