//! `dchan founders`: lists and changes the Raft voters.

use anyhow::anyhow;
use dchan::Founder;
use tokio::time::timeout;

use crate::{
    args::FoundersArgs,
    exit::{Exit, Failure},
    node::{shut_down, start_viewer},
    output::write_to_stdout,
    stop::Stop,
    table::table,
};

/// Runs `dchan founders`, which ends with the list of founders after any change.
pub(crate) async fn run(args: FoundersArgs, stop: Stop) -> Result<Exit, Failure> {
    let (change, within) = (args.change()?, args.within);
    let node = start_viewer(&args.node, &stop).await?;
    let done = async {
        if let Some(change) = change {
            let changed = timeout(within, node.change_founders(change)).await;
            changed.map_err(|_| anyhow!("the founders have not changed within {within:?}"))??;
        }
        anyhow::Ok(node.founders().await?)
    };
    let done = stop.unless_requested(done).await;
    shut_down(node).await;
    let founders = done?.map_err(|error| Failure::new(Exit::NotAllTaken, error))?;
    write_to_stdout(rows(&founders), &stop).await?;
    Ok(Exit::Done)
}

/// The founders as a table.
fn rows(founders: &[Founder]) -> String {
    let mut rows = vec![["FOUNDER", "ID", ""].map(str::to_owned)];
    rows.extend(founders.iter().map(|founder| {
        let note = match founder {
            Founder { leads: true, .. } => "leader",
            Founder { listed: false, .. } => "down",
            _ => "",
        };
        [founder.addr.to_string(), founder.id.to_string(), note.into()]
    }));
    table(&rows)
}
