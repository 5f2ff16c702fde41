//! Two network namespaces that a veth pair joins, with an MTU of 1,500 and no route to elsewhere.

use std::process::Command;

use harness::Failure;

/// Deleted on drop.
pub struct Namespace {
    pub name: String,
    pub ip: &'static str,
}

/// Returns the namespaces of the servers and of the client.
pub fn pair() -> Result<[Namespace; 2], Failure> {
    let add = |role, address| {
        let name = format!("nebula-bench-{}-{role}", std::process::id());
        ip(&format!("netns add {name}")).map(|()| Namespace { name, ip: address })
    };
    let pair = [add("servers", "192.0.2.1")?, add("client", "192.0.2.2")?];
    ip(&format!("-n {} link add eth0 type veth peer eth0 netns {}", pair[0].name, pair[1].name))?;
    for Namespace { name, ip: address } in &pair {
        ip(&format!("-n {name} address add {address}/24 dev eth0"))?;
        ip(&format!("-n {name} link set eth0 up"))?;
        ip(&format!("-n {name} link set lo up"))?;
    }
    Ok(pair)
}

fn ip(args: &str) -> Result<(), Failure> {
    match Command::new("ip").args(args.split(' ')).status() {
        Ok(status) if status.success() => Ok(()),
        _ => Err(format!("`ip {args}` failed; run as root with iproute2, or use `--parts`").into()),
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        if let Err(error) = ip(&format!("netns delete {}", self.name)) {
            eprintln!("{error}");
        }
    }
}
