//! Reads libpq's password file, `.pgpass`.

/// Returns the password of the first line that matches a host, port, database and user. The format
/// is that of libpq's `.pgpass`.
pub(super) fn find_in_file(text: &str, wanted: [&str; 4]) -> Option<String> {
    text.lines().filter(|line| !line.starts_with('#')).find_map(|line| {
        let mut fields = split_fields(line).into_iter();
        let matches = |value| fields.next().is_some_and(|field| field == "*" || field == value);
        if wanted.into_iter().all(matches) { fields.next() } else { None }
    })
}

fn split_fields(line: &str) -> Vec<String> {
    let mut fields = Vec::new();
    let mut field = String::new();
    let mut chars = line.chars();
    while let Some(char) = chars.next() {
        match char {
            '\\' => field.push(chars.next().unwrap_or(char)),
            ':' => fields.push(std::mem::take(&mut field)),
            _ => field.push(char),
        }
    }
    fields.push(field);
    fields
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_matching_line_of_a_password_file_applies() {
        let file = "db:5432:shop:app:a\\:b\\\\\r\n#*:*:*:*:no\nshort:line\n*:*:*:app:any\n";
        let find = |host, user| find_in_file(file, [host, "5432", "shop", user]);
        assert_eq!(find("db", "app").as_deref(), Some("a:b\\"));
        assert_eq!(find("other", "app").as_deref(), Some("any"));
        assert_eq!(find("db", "admin"), None);
    }
}
