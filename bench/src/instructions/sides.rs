//! One side of a workload, on Unix links. The other side runs in child processes, which valgrind
//! does not follow.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::{Duration, Instant};

use harness::Failure;
use harness::process::Process;
use macula::Transport;
use peers::backend::Backend;
use peers::load::repeat;
use peers::workloads::Workload;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;

use crate::calls::nebula;

/// Makes callgrind count only inside [`measured_calls`].
pub const TOGGLE_COLLECT: &str = "--toggle-collect=*measured_calls*";
const LINK_TIMEOUT: Duration = Duration::from_secs(60);

/// The caller of an operation such as `all-32-of-3`: a workload, and the number of servers.
pub fn caller(operation: &str, times: u32) -> Result<(), Failure> {
    let (id, servers) = operation.split_once("-of-").ok_or("missing the number of servers")?;
    let (workload, count) = (Workload::find(id)?, servers.parse()?);

    let sockets = tempfile::tempdir()?;
    let sockets = sockets.path().to_str().ok_or("TMPDIR must be UTF-8")?;
    let mut servers = Vec::new();
    let mut addrs = Vec::<String>::new();
    for _ in 0..count {
        let mut words = vec!["server", "nebula-unix", "--sockets", sockets];
        words.extend(addrs.first().map(String::as_str));
        let mut server = Process::start(&words)?;
        addrs.push(server.line()?);
        servers.push(server);
    }

    // One thread, so that all tasks of the node run inside the measured function.
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let node = addrs
        .into_iter()
        .fold(nebula::node("client", Transport::Unix), |node, addr| node.seed(addr));
    let client = runtime.block_on(nebula::connect(node, Transport::Unix, count))?;

    // Only traffic opens a link.
    let deadline = Instant::now() + LINK_TIMEOUT;
    loop {
        runtime.block_on(repeat(Arc::clone(&client), &workload, times))?;
        if client.is_on_transport(&(workload.call)()) {
            let calls = pin!(repeat(client, &workload, times));
            return measured_calls(&runtime, calls);
        }
        if Instant::now() > deadline {
            return Err("no Unix link was opened".into());
        }
    }
}

/// The only server of a workload.
pub fn server(id: &str, times: u32) -> Result<(), Failure> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let node = runtime.block_on(async {
        let backend = Backend::start(None).await?;
        nebula::serve(nebula::node("server", Transport::Unix), None, backend).await
    })?;

    // The pipes to the client block, so another thread uses them while this one serves.
    let addr = node.local_addr().to_string();
    let warm_up = format!("warm-up {id} 1");
    let client = runtime.block_on(runtime.spawn_blocking(move || {
        let mut client = Process::start(&["client", "nebula-unix", &addr])?;
        client.line()?;
        client.order::<1>(&warm_up)?;
        Ok::<_, Failure>(client)
    }))??;

    // Under valgrind, polls take so long that they count as blocking. So the clock is paused, and
    // more calls use up that penalty. A blocking task keeps a paused clock from advancing.
    runtime.block_on(async { tokio::time::pause() });
    let client = Arc::new(Mutex::new(client));
    runtime.block_on(order_calls(&client, id, times / 10))?;

    let calls = pin!(order_calls(&client, id, times));
    measured_calls(&runtime, calls)
}

/// Makes the client process repeat a workload.
async fn order_calls(client: &Arc<Mutex<Process>>, id: &str, times: u32) -> Result<(), Failure> {
    let (client, order) = (Arc::clone(client), format!("repeat {id} {times}"));
    let reply = spawn_blocking(move || client.blocking_lock().order::<1>(&order));
    let [is_on_transport] = reply.await??;
    if is_on_transport > 0.0 { Ok(()) } else { Err("the Unix link has closed".into()) }
}

#[inline(never)]
fn measured_calls(
    runtime: &Runtime,
    calls: Pin<&mut dyn Future<Output = Result<(), Failure>>>,
) -> Result<(), Failure> {
    runtime.block_on(calls)
}
