//! Three founders in processes of their own.

use std::path::{Path, PathBuf};

use anyhow::Context;
use dchan::{Builder, Node, tls::Tls};
use tempfile::TempDir;
use tokio::{
    process::Child,
    signal::unix::{SignalKind, signal},
};

use crate::{certificates::Certificates, server};

/// What `dchan node` sets for itself, and the manual recommends for other founders.
const MALLOC_SETTINGS: [(&str, &str); 3] = [
    ("MALLOC_ARENA_MAX", "1"),
    ("MALLOC_MMAP_THRESHOLD_", "131072"),
    ("MALLOC_TOP_PAD_", "16777216"),
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transport {
    Grpc,
    Quic,
}

pub(crate) struct Cluster {
    addresses: [String; 3],
    processes: Vec<Child>,
    dir: TempDir,
    transport: Transport,
    /// The file for mutual TLS.
    identity: Option<PathBuf>,
}

impl Cluster {
    pub(crate) fn start(transport: Transport, tls: Option<&Certificates>) -> anyhow::Result<Self> {
        let addresses = server::free_ports()?.map(|port| format!("127.0.0.1:{port}"));
        let identity = tls.map(Certificates::identity);
        let dir = tempfile::tempdir()?;
        let mut cluster = Self { addresses, processes: Vec::new(), dir, transport, identity };
        cluster.spawn()?;
        Ok(cluster)
    }

    /// Starts the processes, with the data that they have.
    pub(crate) fn spawn(&mut self) -> anyhow::Result<()> {
        for (number, listen) in self.addresses.iter().enumerate() {
            let mut command = server::command(std::env::current_exe()?);
            command.args(["found", listen]).arg(self.dir.path().join(number.to_string()));
            if self.transport == Transport::Quic {
                command.arg("--quic");
            }
            if let Some(identity) = &self.identity {
                command.arg("--identity").arg(identity);
            }
            self.processes
                .push(command.args(&self.addresses).envs(MALLOC_SETTINGS).spawn()?);
        }
        Ok(())
    }

    /// Starts a node without a disk in this process.
    pub(crate) async fn join(&self) -> anyhow::Result<Node> {
        let builder = builder("127.0.0.1:0", self.transport, self.identity.as_deref())?;
        Ok(builder.founders(&self.addresses).join().start().await?)
    }

    /// Returns the id of the process of the founder at this address.
    pub(crate) fn process_at(&self, address: &str) -> Option<u32> {
        let place = self.addresses.iter().position(|own| own == address)?;
        self.processes.get(place)?.id()
    }

    /// The resident memory of each founder.
    pub(crate) fn megabytes(&self) -> anyhow::Result<Vec<f64>> {
        self.processes.iter().map(resident_megabytes).collect()
    }

    pub(crate) async fn kill(&mut self) -> anyhow::Result<()> {
        for mut process in self.processes.drain(..) {
            process.kill().await?;
        }
        Ok(())
    }
}

fn builder(listen: &str, transport: Transport, identity: Option<&Path>) -> anyhow::Result<Builder> {
    let builder = match transport {
        Transport::Grpc => Node::builder(listen),
        Transport::Quic => Node::builder(listen).quic(),
    };
    Ok(match identity {
        Some(file) => builder.tls(Tls::from_identity_file(file)?),
        None => builder,
    })
}

fn resident_megabytes(process: &Child) -> anyhow::Result<f64> {
    let id = process.id().context("a founder has ended")?;
    let status = std::fs::read_to_string(format!("/proc/{id}/status"))?;
    let field = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.strip_suffix("kB"));
    let kib: f64 = field.context("a founder has ended")?.trim().parse()?;
    Ok(kib * 1024.0 / 1e6)
}

/// What the process of a founder was started for.
#[derive(clap::Args)]
pub(crate) struct Found {
    listen: String,
    dir: PathBuf,
    founders: Vec<String>,
    #[arg(long)]
    quic: bool,
    #[arg(long)]
    identity: Option<PathBuf>,
}

impl Found {
    /// Runs a founder until the process gets SIGTERM.
    pub(crate) async fn run(self) -> anyhow::Result<()> {
        let transport = if self.quic { Transport::Quic } else { Transport::Grpc };
        let builder =
            builder(&self.listen, transport, self.identity.as_deref())?.founders(self.founders);
        let mut terminations = signal(SignalKind::terminate())?;
        let node = builder.data_dir(self.dir).start().await?;

        terminations.recv().await;
        Ok(node.shutdown().await?)
    }
}
