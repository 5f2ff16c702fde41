//! Prints numbered steps, each with its description, its result and its duration.

use std::error::Error;
use std::fmt::{self, Display, Formatter};
use std::io::Write;
use std::time::Duration;

use tokio::time::{Instant, timeout};

/// The timeout of a step.
pub const STEP_TIMEOUT: Duration = Duration::from_secs(45);

/// Runs steps and prints their results to `out`. Write errors are ignored, so that a closed output
/// does not change the result.
#[derive(Debug)]
pub struct StepRunner<W> {
    out: W,
    begun: Instant,
    steps: u32,
}

/// The result of a step: lines to print, and a value for later steps.
#[derive(Clone, Debug)]
pub struct StepOutput<T = ()> {
    /// The lines.
    pub lines: Vec<String>,
    /// The value.
    pub value: T,
}

/// Describes why a step failed.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct DemoError(String);

/// A step failed. The reason has already been printed.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("step {step} failed: {mishap}")]
pub struct Broken {
    /// The number of the step, from 1.
    pub step: u32,
    /// The reason.
    pub mishap: String,
}

impl<W: Write> StepRunner<W> {
    /// Creates a runner with no steps yet, and starts its clock.
    pub fn new(out: W) -> Self {
        Self { out, begun: Instant::now(), steps: 0 }
    }

    /// Runs `scene` as the next step and prints its result. `promise` describes the expected
    /// behavior, without a full stop.
    ///
    /// # Errors
    /// The step failed or took longer than [`STEP_TIMEOUT`].
    pub async fn step<T>(
        &mut self,
        promise: &str,
        scene: impl Future<Output = Result<StepOutput<T>, DemoError>>,
    ) -> Result<T, Broken> {
        self.steps += 1;
        let step = self.steps;
        self.print_line(&format!("{step:2}. {promise}"));
        let from = Instant::now();
        let outcome = timeout(STEP_TIMEOUT, scene).await.unwrap_or_else(|_| {
            Err(DemoError::new(format!("timed out after {} s", STEP_TIMEOUT.as_secs())))
        });
        let took = from.elapsed().as_millis();
        match outcome {
            Ok(StepOutput { lines, value }) => {
                for line in lines {
                    self.print_line(&format!("    {line}"));
                }
                self.print_line(&format!("    ok ({took} ms)\n"));
                Ok(value)
            }
            Err(DemoError(mishap)) => {
                self.print_line(&format!("    FAILED ({took} ms)"));
                self.print_line(&format!("    expected: {promise}"));
                self.print_line(&format!(
                    "    actual:   {}\n",
                    mishap.replace('\n', "\n              ")
                ));
                Err(Broken { step, mishap })
            }
        }
    }

    /// Prints the summary.
    pub fn end(mut self) {
        let took = self.begun.elapsed().as_secs_f64();
        self.print_line(&format!("All {} steps passed in {took:.1} s.", self.steps));
    }

    fn print_line(&mut self, line: &str) {
        let _ = writeln!(self.out, "{line}").and_then(|()| self.out.flush());
    }
}

impl<T> StepOutput<T> {
    /// Creates a result with lines and a value.
    pub fn with(lines: impl IntoIterator<Item = impl Into<String>>, value: T) -> Self {
        Self { lines: lines.into_iter().map(Into::into).collect(), value }
    }
}

impl StepOutput {
    /// Creates a result with lines only.
    pub fn lines(lines: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self::with(lines, ())
    }
}

impl DemoError {
    /// Creates an error with this message.
    pub fn new(what: impl Into<String>) -> Self {
        Self(what.into())
    }

    /// Returns an error with this message unless `kept` is true.
    ///
    /// # Errors
    /// `kept` is false.
    pub fn unless(kept: bool, what: impl Display) -> Result<(), Self> {
        if kept { Ok(()) } else { Err(Self(what.to_string())) }
    }
}

impl Display for DemoError {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// `DemoError` does not implement `Error` itself, so that `?` can convert all errors into it.
impl<E: Error> From<E> for DemoError {
    fn from(error: E) -> Self {
        // The alternate format (`{:#}`) of a call error lists its attempts.
        Self(format!("{error:#}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(out: &[u8]) -> &str {
        std::str::from_utf8(out).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn steps_are_numbered_and_timed() {
        let mut out = Vec::new();
        let mut story = StepRunner::new(&mut out);
        let value =
            story.step("Three is found", async { Ok(StepOutput::with(["it is 3"], 3)) }).await;
        assert_eq!(value, Ok(3));
        let slow = async {
            tokio::time::sleep(Duration::from_millis(1500)).await;
            Ok(StepOutput::lines(["one", "two"]))
        };
        story.step("Time passes", slow).await.unwrap();
        story.end();
        assert_eq!(
            text(&out),
            " 1. Three is found\n    it is 3\n    ok (0 ms)\n\n \
             2. Time passes\n    one\n    two\n    ok (1500 ms)\n\n\
             All 2 steps passed in 1.5 s.\n"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn failed_step_prints_expected_and_actual() {
        let mut out = Vec::new();
        let mut story = StepRunner::new(&mut out);
        let scene = async {
            DemoError::unless(1 + 1 == 3, "1 + 1 gave 2")?;
            Ok(StepOutput::lines(["never printed"]))
        };
        let broken = story.step("1 + 1 is 3", scene).await.unwrap_err();
        assert_eq!((broken.step, broken.mishap.as_str()), (1, "1 + 1 gave 2"));
        assert_eq!(
            text(&out),
            " 1. 1 + 1 is 3\n    FAILED (0 ms)\n    expected: 1 + 1 is 3\n    \
             actual:   1 + 1 gave 2\n\n"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn hanging_step_times_out() {
        let scene = std::future::pending::<Result<StepOutput, DemoError>>();
        let broken =
            StepRunner::new(Vec::new()).step("The step finishes", scene).await.unwrap_err();
        assert_eq!(broken.mishap, "timed out after 45 s");
    }
}
