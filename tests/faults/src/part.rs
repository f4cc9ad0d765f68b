//! An actor in a process of its own.

use std::{io::Write, path::PathBuf, sync::Arc, time::Duration};

use anyhow::Context;
use dchan_core::{Addr, Transport};
use dchan_faults::{Order, Said, Tempo, actor, transport};
use dchan_transport_quic::QuicTransport;
use tokio::{runtime::Builder, sync::mpsc, time::sleep};

/// Orders come by stdin, and what it tells goes to stdout, a line each. Logs go to stderr. It ends
/// abruptly when stdin does.
#[derive(Debug, clap::Args)]
pub(crate) struct Actor {
    #[arg(long)]
    transport: String,
    #[arg(long)]
    listen: Addr,
    #[arg(long, value_delimiter = ',')]
    founders: Vec<Addr>,
    #[arg(long)]
    data: PathBuf,
    #[arg(long)]
    lane_millis: u64,
}

impl Actor {
    pub(crate) fn run(self) -> anyhow::Result<()> {
        dchan_faults::log("info,openraft=error");
        let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build();
        runtime.context("start the runtime")?.block_on(self.live())
    }

    async fn live(self) -> anyhow::Result<()> {
        let (orders, taken) = mpsc::channel(64);
        std::thread::spawn(move || {
            for line in std::io::stdin().lines() {
                let order = line.map_err(Into::into).and_then(|line| line.parse::<Order>());
                match order {
                    Ok(order) => drop(orders.blocking_send(order)),
                    Err(error) => say(&Said::Failed(error.to_string())),
                }
            }
            std::process::exit(0);
        });
        let transport: Arc<dyn Transport> = if self.transport == "quic" {
            let quic = QuicTransport::new().insecure();
            tokio::spawn(count(quic.clone()));
            Arc::new(quic)
        } else {
            transport(&self.transport).context("an unknown transport")?
        };
        let node = self.builder(transport).start().await?;
        actor::perform((*node).clone(), taken, Arc::new(|said| say(&said))).await;
        Ok(())
    }

    fn builder(&self, transport: Arc<dyn Transport>) -> dchan::Builder {
        let tempo = Tempo { lane: Duration::from_millis(self.lane_millis) };
        let builder = dchan::Node::builder(&self.listen)
            .peers(&self.founders)
            .data_dir(&self.data)
            .transport(transport)
            .config(|config| tempo.of_node(config))
            .raft(|config| tempo.of_raft(config));
        if self.founders.contains(&self.listen) {
            builder
        } else {
            builder.join()
        }
    }
}

/// Tells how many connections there are, whenever that changes: they share a socket, so that the kernel does not know.
async fn count(transport: QuicTransport) {
    let mut before = 0;
    loop {
        let connections = transport.connections();
        if connections != before {
            say(&Said::Connected(connections));
            before = connections;
        }
        sleep(Duration::from_millis(50)).await;
    }
}

/// In one write: it is out, or it is not, whenever the process is killed.
fn say(said: &Said) {
    let line = format!("{said}\n");
    if std::io::stdout().lock().write_all(line.as_bytes()).is_err() {
        // Nobody hears what it tells.
        std::process::exit(1);
    }
}
