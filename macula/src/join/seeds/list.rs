//! Reads a node's seeds from code, the environment and seed files. The files are reloaded while the
//! node runs.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use nebula_util::text::{NoText, decode};

use crate::join::{Seed, SeedError};
use crate::limits::{MAX_SEED_FILE_BYTES, MAX_SEEDS};

/// The environment variable that holds seeds.
pub(crate) const SEEDS_VARIABLE: &str = "MACULA_SEEDS";

/// The seed lists of one node, without duplicates.
#[derive(Clone, Debug, Default)]
pub(crate) struct SeedLists {
    fixed: Vec<Seed>,
    files: Vec<(PathBuf, Vec<Seed>)>,
}

impl SeedLists {
    /// Reads the seeds from code, the environment variable and the files. Any invalid entry is an
    /// error, because an operator can fix it at startup.
    pub(crate) fn read(
        configured: &[String],
        variable: Option<OsString>,
        files: Vec<PathBuf>,
    ) -> Result<Self, SeedError> {
        let mut fixed =
            configured.iter().map(|text| Seed::parse(text, "")).collect::<Result<Vec<_>, _>>()?;
        fixed.extend(variable.map_or(Ok(Vec::new()), |value| parse_variable(&value))?);
        let files = files.into_iter().map(|path| Ok((path.clone(), read_file(&path)?)));
        let lists = Self { fixed, files: files.collect::<Result<_, SeedError>>()? };
        lists.check_limit()
    }

    /// Reads the files again. A file with an error keeps its previous seeds, and the error is
    /// returned.
    pub(crate) fn reread(&self) -> (Self, Vec<SeedError>) {
        let mut lists = self.clone();
        let mut errors = Vec::new();
        for (path, seeds) in &mut lists.files {
            match read_file(path) {
                Ok(reloaded) => *seeds = reloaded,
                Err(error) => errors.push(error),
            }
        }
        let lists = lists.check_limit().unwrap_or_else(|error| {
            errors.push(error);
            self.clone()
        });
        (lists, errors)
    }

    pub(crate) fn has_files(&self) -> bool {
        !self.files.is_empty()
    }

    /// Returns each seed once, in the order of the lists.
    pub(crate) fn seeds(&self) -> Vec<Seed> {
        let all = self.fixed.iter().chain(self.files.iter().flat_map(|(_, seeds)| seeds));
        let mut seen = BTreeSet::new();
        all.filter(|seed| seen.insert(&seed.text)).cloned().collect()
    }

    fn check_limit(self) -> Result<Self, SeedError> {
        let count = self.seeds().len();
        if count > MAX_SEEDS { Err(SeedError::TooMany(count)) } else { Ok(self) }
    }
}

/// Parses the seeds in a variable, separated by commas and white space.
fn parse_variable(value: &OsStr) -> Result<Vec<Seed>, SeedError> {
    let at = SEEDS_VARIABLE;
    let text = value.to_str().ok_or(SeedError::Text { at: at.into() })?;
    let words = text.split(|c: char| c == ',' || c.is_whitespace()).filter(|word| !word.is_empty());
    words.map(|word| Seed::parse(word, at)).collect()
}

fn read_file(path: &Path) -> Result<Vec<Seed>, SeedError> {
    let failed = |source| SeedError::File { path: path.into(), source };
    let mut bytes = Vec::new();
    let file = File::open(path).map_err(failed)?;
    file.take(MAX_SEED_FILE_BYTES + 1).read_to_end(&mut bytes).map_err(failed)?;
    if u64::try_from(bytes.len()).unwrap_or(u64::MAX) > MAX_SEED_FILE_BYTES {
        return Err(SeedError::TooLong { path: path.into() });
    }
    let at = path.display().to_string();
    let not_utf8 = |NoText { line }| SeedError::Text { at: format!("{at}:{line}") };
    parse_lines(&decode(&bytes).map_err(not_utf8)?, &at)
}

/// Parses seeds separated by newlines or commas. A `#` starts a comment.
fn parse_lines(text: &str, at: &str) -> Result<Vec<Seed>, SeedError> {
    let lines = (1..).zip(text.lines().flat_map(|line| line.split('\r'))).flat_map(
        |(number, line): (usize, _)| {
            let seeds = line.split('#').next().unwrap_or_default().split(',').map(str::trim);
            let seeds = seeds.filter(|seed| !seed.is_empty());
            seeds.map(move |seed| Seed::parse(seed, &format!("{at}:{number}")))
        },
    );
    lines.collect()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::fs;

    use super::*;

    fn texts(lists: &SeedLists) -> Vec<String> {
        lists.seeds().iter().map(|seed| seed.text.clone()).collect()
    }

    #[test]
    fn seeds_of_code_variable_and_file_are_merged_without_duplicates() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("seeds");
        fs::write(&path, "\u{feff}# the first two\r\nfile-1\r\n\r\n  b:2, a:1 # again\nfile-2")
            .unwrap();
        let configured = ["a:1".to_owned(), "b:2".to_owned()];
        let variable = Some(", c, users@d.example\n[::1]:9,,a:1 ".into());
        let lists = SeedLists::read(&configured, variable, vec![path]).unwrap();
        let all = ["a:1", "b:2", "c", "users@d.example", "[::1]:9", "file-1", "file-2"];
        assert_eq!(texts(&lists), all);
        // CL-5: an empty list is valid.
        assert!(texts(&SeedLists::read(&[], Some("".into()), Vec::new()).unwrap()).is_empty());
    }

    #[test]
    fn invalid_seed_is_reported_with_its_file_and_line_or_variable() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("seeds");
        let read_error = |content: &[u8]| {
            fs::write(&path, content).unwrap();
            SeedLists::read(&[], None, vec![path.clone()]).unwrap_err().to_string()
        };
        let shown = path.display();
        let error = read_error(b"a:1\n# b\nc:1 d:1\n");
        assert!(error.starts_with(&format!("{shown}:3: invalid seed `c:1 d:1`: ")), "{error}");
        assert!(
            read_error(b"a:1\n\xff")
                .starts_with(&format!("{shown}:2: invalid seed list: not UTF-8"))
        );
        let long = read_error(&vec![b'#'; usize::try_from(MAX_SEED_FILE_BYTES).unwrap() + 1]);
        assert!(long.contains("exceeds the limit of 262144 bytes"), "{long}");
        let many: String = (0..=MAX_SEEDS).map(|n| format!("h{n}\n")).collect();
        assert!(read_error(many.as_bytes()).starts_with("too many seeds: 1025"));
        fs::remove_file(&path).unwrap();
        let missing = SeedLists::read(&[], None, vec![path.clone()]).unwrap_err().to_string();
        assert!(missing.starts_with(&format!("cannot read the seed file `{shown}`: ")));

        let error = SeedLists::read(&[], Some("a:1 b:x".into()), Vec::new()).unwrap_err();
        assert!(error.to_string().starts_with("MACULA_SEEDS: invalid seed `b:x`"), "{error}");
    }

    #[cfg(unix)]
    #[test]
    fn seeds_variable_that_is_not_utf8_is_rejected() {
        let value = std::os::unix::ffi::OsStringExt::from_vec(vec![b'a', 0xff]);
        let error = SeedLists::read(&[], Some(value), Vec::new()).unwrap_err().to_string();
        assert!(error.starts_with("MACULA_SEEDS: invalid seed list: not UTF-8"), "{error}");
    }

    #[test]
    fn reread_keeps_the_previous_seeds_of_an_invalid_or_missing_file() {
        let dir = tempfile::tempdir().unwrap();
        let (one, two) = (dir.path().join("one"), dir.path().join("two"));
        fs::write(&one, "a:1").unwrap();
        fs::write(&two, "b:1").unwrap();
        let lists = SeedLists::read(&["c:1".into()], None, vec![one.clone(), two.clone()]).unwrap();
        fs::write(&one, "a:x").unwrap();
        fs::write(&two, "d:1\ne:1").unwrap();
        let (lists, errors) = lists.reread();
        assert_eq!(texts(&lists), ["c:1", "a:1", "d:1", "e:1"]);
        assert_eq!(errors.len(), 1);
        fs::write(&one, "").unwrap();
        fs::remove_file(&two).unwrap();
        let (lists, errors) = lists.reread();
        assert_eq!(texts(&lists), ["c:1", "d:1", "e:1"]);
        assert_eq!(errors.len(), 1);
        let many: String = (0..=MAX_SEEDS).map(|n| format!("h{n}\n")).collect();
        fs::write(&one, many).unwrap();
        fs::write(&two, "f:1").unwrap();
        let (lists, errors) = lists.reread();
        assert_eq!(texts(&lists), ["c:1", "d:1", "e:1"]);
        assert_matches!(errors[..], [SeedError::TooMany(1027)], "{errors:?}");
    }

    #[test]
    fn comment_ends_at_any_line_ending() {
        for ending in ["\n", "\r\n", "\r"] {
            let text = ["# seeds", "10.0.0.1:7000", "10.0.0.2:7000"].join(ending);
            assert_eq!(parse_lines(&text, "seeds").unwrap().len(), 2, "{ending:?}");
        }
    }
}
