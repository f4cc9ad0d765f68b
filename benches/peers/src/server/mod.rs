//! Servers that a run starts for itself, on free ports of loopback. They end with the process that started them.

#[cfg(any(feature = "durable", feature = "queues"))]
pub(crate) mod rabbitmq;

use std::{net::TcpListener, path::Path, process::Stdio, time::Duration};

use tokio::{
    process::Command,
    time::{Instant, sleep},
};

/// How long a server may take to come. RabbitMQ needs some seconds, and more on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn is_on_path(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|dir| dir.join(program).is_file())
}

/// Starts a program that is killed when the handle is dropped. With `setpriv` it ends with this process even if that is
/// killed, as it is when a run is given up.
pub(crate) fn command(program: impl AsRef<Path>) -> Command {
    let mut command = match is_on_path("setpriv") {
        true => Command::new("setpriv"),
        false => Command::new(program.as_ref()),
    };
    if is_on_path("setpriv") {
        command.args(["--pdeathsig", "KILL"]).arg(program.as_ref());
    }
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true);
    command
}

pub(crate) fn free_port() -> std::io::Result<u16> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?.port())
}

/// Returns different ports.
#[cfg(any(feature = "durable", feature = "queues"))]
pub(crate) fn free_ports<const N: usize>() -> std::io::Result<[u16; N]> {
    let (mut ports, mut listeners) = ([0; N], Vec::new());
    for port in &mut ports {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        *port = listener.local_addr()?.port();
        listeners.push(listener);
    }
    Ok(ports)
}

/// Tries until it works: the server may not listen yet.
pub(crate) async fn connect<T, E, F>(mut attempt: impl FnMut() -> F) -> Result<T, E>
where
    F: Future<Output = Result<T, E>>,
{
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        match attempt().await {
            Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(10)).await,
            done => return done,
        }
    }
}
