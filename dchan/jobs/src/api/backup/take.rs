//! Fetches the frames of a backup from the leader, and writes them to a file.

use bytes::Bytes;

use super::{
    Backup, BackupError, BackupSummary, Counter,
    file::{Writer, blocking},
};
use crate::{
    QueueError,
    client::{Client, ClientError},
    entry::backup::{Additions, Head, Section},
    protocol::{Answer, BackupRequest, Request},
};

/// How often a backup is begun. It begins anew after a failover, because only the old leader has its snapshot.
const MAX_ATTEMPTS: usize = 3;

/// Writes a backup of all queues.
pub(super) async fn run(backup: Backup) -> Result<BackupSummary, BackupError> {
    if !backup.replicated.client().is_in_use().await? {
        return Err(QueueError::Refused("the cluster has no replicated queues".into()).into());
    }

    for _ in 0..MAX_ATTEMPTS {
        if let Some(summary) = attempt(&backup).await? {
            return Ok(summary);
        }
    }

    let reason = format!(
        "the backup was interrupted {MAX_ATTEMPTS} times: the leader has changed, or the writing has stalled"
    );
    Err(QueueError::NoQuorum(reason).into())
}

/// Has the leader take a snapshot, and writes that to the file. Returns `None` if the snapshot is gone before its end.
async fn attempt(backup: &Backup) -> Result<Option<BackupSummary>, BackupError> {
    let client = backup.replicated.client();
    let path = backup.path.clone();
    let mut writer = blocking(move || Ok(Writer::create(&path)?)).await?;

    let (head, additions) = begin(client).await?;
    let own_head = head.clone();
    writer = blocking(move || {
        writer.write_head(&own_head, &additions)?;
        Ok(writer)
    })
    .await?;

    let mut counter = Counter::new(&head);
    for index in 0.. {
        let request = Request::Backup(BackupRequest::Frame { backup: head.id, index });
        let frame = match client.ask(request).await? {
            Answer::BackupFrame(Some(frame)) => frame,
            Answer::BackupFrame(None) => return Ok(None),
            _ => return Err(ClientError::unexpected().into()),
        };
        let sections: Vec<Section> =
            dchan_core::decode(&frame).ok_or_else(ClientError::unexpected)?;

        // The empty frame is written too, as it marks the end of the file.
        writer = write(writer, frame).await?;
        if sections.is_empty() {
            break;
        }

        counter.count(&sections);
        (backup.on_progress)(counter.summary.jobs, head.jobs);
    }

    // A file that lacks jobs must not get the name of a backup.
    if counter.summary.jobs != head.jobs {
        return Err(ClientError::unexpected().into());
    }
    blocking(move || Ok(writer.finish()?)).await?;
    Ok(Some(counter.summary))
}

/// Has the leader take a snapshot, and returns all that precedes its records.
async fn begin(client: &Client) -> Result<(Head, Additions), ClientError> {
    match client.ask(Request::Backup(BackupRequest::Begin)).await? {
        Answer::BackupBegun(head, additions) => Ok((head, additions)),
        _ => Err(ClientError::unexpected()),
    }
}

/// Appends a frame on a thread that may block, and gives the writer back.
async fn write(mut writer: Writer, frame: Bytes) -> Result<Writer, BackupError> {
    blocking(move || {
        writer.write(&frame)?;
        Ok(writer)
    })
    .await
}
