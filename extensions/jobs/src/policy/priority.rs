//! Job priorities.

/// The priority of a job. Among due jobs, runners claim higher priorities first.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Priority {
    /// Claimed before all other jobs.
    High = 1,
    /// The default.
    #[default]
    Normal = 2,
    /// Claimed after all other jobs that can start.
    Low = 3,
}

impl Priority {
    pub(crate) fn from_level(level: i16) -> Self {
        match level {
            ..=1 => Self::High,
            2 => Self::Normal,
            3.. => Self::Low,
        }
    }

    /// 0 for `High`, 2 for `Low`.
    pub(crate) fn index(self) -> usize {
        self as usize - 1
    }
}
