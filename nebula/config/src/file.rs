//! Reads the external layers (file and environment), for nodes and for services.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, absolute};

use nebula_util::text::{Safe, decode};

use crate::logic::error::ConfigError;
use crate::logic::layer_values::LayerValues;
use crate::logic::parse::MAX_TEXT_BYTES;
use crate::logic::snapshot::ConfigChange;

/// Reads `file` and the environment variables with `prefix`, if given. Blocks the thread.
///
/// # Errors
///
/// See `read_file` and `LayerValues::environment`.
pub fn read_layers(
    file: Option<&Path>,
    prefix: Option<&str>,
    variables: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<Vec<ConfigChange>, ConfigError> {
    let file = file.map(read_file).transpose()?;
    let variables = prefix.map(|prefix| LayerValues::environment(prefix, variables)).transpose()?;
    Ok(file.into_iter().chain(variables).map(ConfigChange::Layer).collect())
}

/// Reads a file. This blocks the thread.
///
/// # Errors
///
/// I/O errors, invalid UTF-8, and the errors of [`LayerValues::file`].
fn read_file(path: &Path) -> Result<LayerValues, ConfigError> {
    let text = || -> io::Result<String> {
        let mut bytes = Vec::new();
        // Read one byte past the limit to detect files that are too long.
        File::open(path)?.take(MAX_TEXT_BYTES as u64 + 1).read_to_end(&mut bytes)?;
        if bytes.len() > MAX_TEXT_BYTES {
            // `LayerValues::file` rejects the text as too long.
            return Ok(String::from_utf8_lossy(&bytes).into_owned());
        }
        decode(&bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    };
    match text() {
        Ok(text) => LayerValues::file(path, &text).inspect_err(|error| {
            // This error has no field for the path, so log the path here.
            if let ConfigError::TooMany { .. } = error {
                tracing::warn!(
                    target: "nebula::service::config::file",
                    file = %Safe(&path.to_string_lossy()),
                    "{error}"
                );
            }
        }),
        Err(source) => {
            // A relative path depends on the working directory, so the error contains the absolute
            // one.
            let path = absolute(path).unwrap_or_else(|_| path.to_owned());
            Err(ConfigError::Read { path, source })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::logic::location::Layer;
    use super::*;

    #[test]
    fn file_errors_contain_path_and_line() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("users.toml");
        let failure = read_file(&path).err().unwrap();
        assert_eq!(failure.layer(), Some(Layer::File));
        assert!(failure.to_string().contains("users.toml"), "{failure}");
        let failure = read_file(Path::new("not/there.toml")).err().unwrap().to_string();
        let absolute_path = std::env::current_dir().unwrap().join("not/there.toml");
        assert!(
            failure.starts_with(&format!("cannot read file `{}`", absolute_path.display())),
            "{failure}"
        );

        std::fs::write(&path, "decimals = 4").unwrap();
        assert_eq!(read_file(&path).ok().unwrap().by_section.len(), 1);
        std::fs::write(&path, "a = 1\ndecimals = ").unwrap();
        let failure = read_file(&path).err().unwrap();
        assert_eq!(failure.origin().unwrap().file(), Some(path.as_path()));
        assert_eq!(failure.origin().unwrap().line(), Some(2));
        std::fs::write(&path, b"a = '\xff'").unwrap();
        assert!(read_file(&path).err().unwrap().to_string().contains("line 1 is not UTF-8"));
    }

    #[test]
    fn config_file_over_1_mib_is_rejected() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("long.toml");
        std::fs::write(&path, "#".repeat(MAX_TEXT_BYTES)).unwrap();
        assert!(read_file(&path).is_ok());
        std::fs::write(&path, "#".repeat(MAX_TEXT_BYTES + 1)).unwrap();
        let failure = read_file(&path).err().unwrap().to_string();
        assert!(failure.contains("1 MiB"), "{failure}");
    }
}
