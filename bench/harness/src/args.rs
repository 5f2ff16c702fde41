use std::collections::VecDeque;

use crate::Failure;

/// Command-line arguments, consumed one by one.
#[derive(Debug)]
pub struct Args(VecDeque<String>);

impl Args {
    /// Creates the list from all arguments except the name of the program.
    pub fn new(words: impl IntoIterator<Item = String>) -> Self {
        Self(words.into_iter().collect())
    }

    /// Takes the value of an option at any position: `--slice 500`.
    pub fn option(&mut self, name: &str) -> Option<String> {
        let at = self.0.iter().position(|word| word == name)?;
        self.0.remove(at);
        self.0.remove(at)
    }

    /// Takes a flag at any position. Returns whether the flag was present.
    pub fn flag(&mut self, name: &str) -> bool {
        let at = self.0.iter().position(|word| word == name);
        at.and_then(|at| self.0.remove(at)).is_some()
    }

    /// Parses the next argument as a number.
    ///
    /// # Errors
    /// The argument is missing or not a number.
    pub fn number<T: std::str::FromStr>(&mut self, what: &str) -> Result<T, Failure> {
        let word = self.next().ok_or_else(|| format!("missing {what}"))?;
        word.parse().map_err(|_| format!("{what} must be a number, not `{word}`").into())
    }

    /// Parses the value of an option as a number.
    ///
    /// # Errors
    /// The value is not a number.
    pub fn number_option<T: std::str::FromStr>(
        &mut self,
        name: &str,
        default: T,
    ) -> Result<T, Failure> {
        match self.option(name) {
            Some(word) => {
                word.parse().map_err(|_| format!("{name} must be a number, not `{word}`").into())
            }
            None => Ok(default),
        }
    }

    /// Checks that all arguments have been consumed.
    ///
    /// # Errors
    /// There is an unexpected argument.
    pub fn end(&mut self) -> Result<(), Failure> {
        match self.next() {
            Some(word) => Err(format!("unexpected argument `{word}`").into()),
            None => Ok(()),
        }
    }
}

impl Iterator for Args {
    type Item = String;

    fn next(&mut self) -> Option<String> {
        self.0.pop_front()
    }
}
