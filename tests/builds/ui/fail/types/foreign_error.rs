fn port(text: &str) -> nebula::Result<u16> {
    Ok(text.parse::<u16>()?)
}

// A conversion of the program's own error causes no conflict.
struct Own<T>(T);

impl<T> From<Own<T>> for nebula::Error {
    fn from(_: Own<T>) -> Self {
        Self::msg("own")
    }
}

fn main() {}
