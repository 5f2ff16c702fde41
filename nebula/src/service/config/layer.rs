//! Defines the layers of a configuration and the origin of a value.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::ffi::OsStr;
use std::fmt;
use std::path::Path;
use std::sync::Arc;

use macula::text::Safe;

/// The maximum nesting depth of tables and arrays.
pub(super) const MAX_DEPTH: usize = 32;

/// The maximum number of values in one layer, including tables and the elements of arrays.
pub(super) const MAX_VALUES: usize = 10_000;

/// One of the five sources of a configuration, in their order: later layers override earlier ones.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum Layer {
    /// The program: the default values of the service or of the plugin.
    Code,
    /// A TOML file.
    File,
    /// The environment of the process.
    Environment,
    /// The values that were given when this instance was started.
    Start,
    /// The updates at run time.
    Runtime,
}

/// The origin of a value: its layer, and the line or the variable if there is one.
///
/// `Display` begins with `in`: "in the file \`users.toml\`, line 3".
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Origin {
    layer: Layer,
    place: PlaceInLayer,
}

#[derive(Clone, Debug, Eq, PartialEq)]
enum PlaceInLayer {
    Whole,
    File { path: Arc<Path>, line: usize },
    Line(usize),
    Variable(Arc<OsStr>),
}

impl Origin {
    /// Returns the layer.
    pub fn layer(&self) -> Layer {
        self.layer
    }

    /// Returns the file, for [`Layer::File`].
    pub fn file(&self) -> Option<&Path> {
        match &self.place {
            PlaceInLayer::File { path, .. } => Some(path),
            _ => None,
        }
    }

    /// Returns the line in the file or text, counted from 1.
    pub fn line(&self) -> Option<usize> {
        match self.place {
            PlaceInLayer::File { line, .. } | PlaceInLayer::Line(line) => Some(line),
            _ => None,
        }
    }

    /// Returns the name of the variable, for [`Layer::Environment`].
    pub fn variable(&self) -> Option<&OsStr> {
        match &self.place {
            PlaceInLayer::Variable(name) => Some(name),
            _ => None,
        }
    }

    /// Describes the file, the variable or else the layer, without a line.
    pub(super) fn source(&self) -> String {
        match &self.place {
            PlaceInLayer::File { path, .. } => {
                format!("the file `{}`", Safe(&path.to_string_lossy()))
            }
            PlaceInLayer::Variable(name) => {
                format!("the variable `{}`", Safe(&name.to_string_lossy()))
            }
            PlaceInLayer::Whole | PlaceInLayer::Line(_) => self.layer.to_string(),
        }
    }

    /// Creates the origin of a whole layer.
    pub(super) fn whole(layer: Layer) -> Self {
        Self { layer, place: PlaceInLayer::Whole }
    }

    pub(super) fn in_file(path: &Arc<Path>, line: usize) -> Self {
        Self { layer: Layer::File, place: PlaceInLayer::File { path: path.clone(), line } }
    }

    /// Creates the origin of a line in a text from code.
    pub(super) fn in_text(layer: Layer, line: usize) -> Self {
        Self { layer, place: PlaceInLayer::Line(line) }
    }

    pub(super) fn in_variable(name: &OsStr) -> Self {
        Self { layer: Layer::Environment, place: PlaceInLayer::Variable(name.into()) }
    }
}

impl fmt::Display for Layer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Code => "the code",
            Self::File => "the file",
            Self::Environment => "the environment",
            Self::Start => "what was given at the start",
            Self::Runtime => "an update at run time",
        })
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.place {
            PlaceInLayer::Whole => write!(f, "in {}", self.layer),
            PlaceInLayer::File { line, .. } => write!(f, "in {}, line {line}", self.source()),
            PlaceInLayer::Line(line) => write!(f, "in {}, line {line}", self.layer),
            PlaceInLayer::Variable(name) => {
                write!(f, "in {} ({})", self.layer, Safe(&name.to_string_lossy()))
            }
        }
    }
}
