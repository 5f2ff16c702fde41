//! Copies files between nodes. One terminal serves a folder, and others fetch files from it:
//!
//! ```text
//! cargo run --release -p examples --bin copy -- serve /srv/images
//! cargo run --release -p examples --bin copy -- get disk.iso /tmp/disk.iso
//! ```
//!
//! Two nodes may serve the same folder, or copies of it. If the sending node is killed, the
//! transfer resumes on the other node at the same offset.

use std::io::{IsTerminal, stderr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use bytes::Bytes;
use nebula::Error;
use nebula::extend::util::text::Safe;
use nebula::prelude::*;
use nebula::stream::{self, StreamExt};
use tempfile::TempPath;
use tokio::fs::File;
use tokio::io::AsyncWriteExt;

/// Serves the files of a folder. Errors are human-readable messages.
#[service(global)]
trait Files {
    #[api(idempotent)]
    async fn size(&self, name: String) -> Result<u64, String>;
    /// Streams the content from this offset. The caller waits up to 30 s for a provider.
    #[api(idempotent, wait_for_provider, timeout = "30s")]
    async fn read(
        &self,
        name: String,
        first_byte: u64,
    ) -> Result<impl Stream<Item = Result<Bytes, String>>, String>;
    /// Returns the BLAKE3 checksum of the content.
    #[api(idempotent, wait_for_provider, timeout = "10m")]
    async fn checksum(&self, name: String) -> Result<String, String>;
}

struct Folder(PathBuf);

impl Folder {
    fn path(&self, name: &str) -> Result<PathBuf, String> {
        // Prevents path traversal: rejects `..` and any name that contains a directory.
        if Path::new(name).file_name() != Some(name.as_ref()) {
            return Err(format!("invalid file name `{name}`; omit the folder"));
        }
        Ok(self.0.join(name))
    }
}

impl Files for Folder {
    async fn size(&self, name: String) -> Result<u64, String> {
        match tokio::fs::metadata(self.path(&name)?).await {
            Ok(file) if file.is_file() => Ok(file.len()),
            _ => Err(format!("file `{name}` not found")),
        }
    }

    async fn read(
        &self,
        name: String,
        first_byte: u64,
    ) -> Result<impl Stream<Item = Result<Bytes, String>>, String> {
        let content = stream::file_from(self.path(&name)?, first_byte).await;
        let content = content.map_err(|error| error.to_string())?;
        Ok(content.map(|piece| piece.map_err(|error| error.to_string())))
    }

    async fn checksum(&self, name: String) -> Result<String, String> {
        let mut content = Box::pin(self.read(name, 0).await?);
        let mut hasher = blake3::Hasher::new();
        while let Some(piece) = content.next().await {
            hasher.update(&piece?);
        }
        Ok(hasher.finalize().to_string())
    }
}

/// Fetches a file, and returns its checksum.
async fn get(files: &FilesClient, name: &str, to: &Path) -> nebula::Result<String> {
    let size = files.size(name.into()).await?.max(1);
    // A temporary file next to the target, deleted unless it is renamed to the target at the end.
    let part = to.with_added_extension(format!("{}.part", std::process::id()));
    let file = File::create(&part).await;
    let mut file = file.map_err(|error| Error::msg(format!("{}: {error}", part.display())))?;
    let part = TempPath::try_from_path(part)?;
    let mut hasher = blake3::Hasher::new();
    // In a terminal, progress is updated in place. Otherwise a line is printed every 10%.
    let (step, end) = if stderr().is_terminal() { (1, "\x1b[K\r") } else { (10, "\n") };
    let (mut done, mut shown, began) = (0, 0, Instant::now());
    let mut content = files.read(name.into(), done).reply().await?;
    while let Some(piece) = content.value.next().await {
        match piece {
            Ok(piece) => {
                file.write_all(&piece).await?;
                hasher.update(&piece);
                done += piece.len() as u64;
                let percent = done * 100 / size;
                if percent >= shown + step {
                    shown = percent;
                    let speed = done as f64 / 1e6 / began.elapsed().as_secs_f64();
                    eprint!("{}: {done} bytes, {percent} %, {speed:.0} MB/s{end}", content.node);
                }
            }
            // The node has stopped or is unreachable, so resume from another node.
            Err(CallError::Disconnected(_)) => {
                content = files.read(name.into(), done).reply().await?;
            }
            Err(error) => return Err(error.into()),
        }
    }
    let checksum = hasher.finalize().to_string();
    if files.checksum(name.into()).await? != checksum {
        return Err(Error::msg("checksum mismatch; copy the file again"));
    }
    file.flush().await?;
    file.sync_all().await?;
    part.persist(to).map_err(|failed| failed.error)?;
    Ok(checksum)
}

async fn run(args: &[&str]) -> nebula::Result<()> {
    // Nodes of the same realm on this machine discover each other.
    let node = Node::builder(format!("copy-{}", std::process::id())).realm("copy");
    match args {
        ["serve", folder] if Path::new(folder).is_dir() => {
            let node = node.serve(Folder(folder.into())).start().await?;
            println!("serving {folder}; stop with Ctrl-C or `kill -9 {}`", std::process::id());
            node.run_until_signal().await
        }
        ["get", name, to] => {
            // As with `cp`, the target may be a folder.
            let to = Path::new(to);
            let to = &if to.is_dir() { to.join(name) } else { to.into() };
            let node = node.start().await?;
            let files = FilesClient::new(&node);
            let copied = tokio::select! {
                copied = get(&files, name, to) => copied,
                _ = tokio::signal::ctrl_c() => Err(Error::msg("interrupted")),
            };
            node.shutdown().await?;
            if stderr().is_terminal() {
                eprintln!();
            }
            println!("{} is complete; checksum matches the server's: {}", to.display(), copied?);
            Ok(())
        }
        _ => Err(Error::msg("usage: `copy serve <existing folder>` or `copy get <name> <to>`")),
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let Err(error) = run(&args).await else { return ExitCode::SUCCESS };
    // `Safe` escapes control characters, which could manipulate the terminal.
    eprintln!("{}", Safe(&error.to_string()));
    ExitCode::FAILURE
}
