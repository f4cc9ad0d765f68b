//! Checks the whole file of a backup and the queues that it names, and then sends its records to the leader.

use std::{collections::BTreeMap, path::PathBuf};

use dchan_core::{JobCounts, Namespace, Node, internal::Erased};
use dchan_report::internal::ByteSize;
use futures::future::{join_all, try_join_all};
use tracing::warn;

use super::{
    Backup, BackupError, BackupSummary, Counter,
    file::{Reader, blocking},
};
use crate::{
    QueueError, QueueStatus,
    client::{Client, ClientError},
    entry::{
        Outcome, RestorePosition,
        backup::{Additions, Head, Record, Section, encode},
    },
    options::limits::check_bound,
    protocol::{Action, Answer, Request, check_records},
    state::{MAX_QUEUES, usage::RestoredMemory},
    view::budget::Budget,
};

/// The number of records for each queue.
type RecordCounts = BTreeMap<Namespace, u64>;

/// A file that has been read once, and is whole. Its reader stands after the head.
///
/// `records`, `memory` and `summary` cover only the queues that are to be restored.
struct CheckedFile {
    reader: Reader,
    head: Head,
    additions: Additions,
    records: RecordCounts,
    /// The memory that the queues will take on each founder, in bytes.
    memory: u64,
    summary: BackupSummary,
}

/// Restores a backup. All checks come before the first change.
pub(super) async fn run(backup: Backup) -> Result<BackupSummary, BackupError> {
    let client = backup.replicated.client();
    let file = open(backup.path.clone(), backup.only.clone()).await?;

    // The queues that are not restored stay, and need their memory, too.
    let mut memory = file.memory;
    for queue in queues(client).await? {
        if file.records.contains_key(&queue.name) {
            check_queue(&queue, &file.head)?;
        } else {
            memory += queue.memory;
        }
    }
    check_memory(&backup.replicated.node, memory).await?;

    let bounds = file
        .additions
        .bounds
        .iter()
        .filter(|(queue, _)| file.records.contains_key(queue));
    try_join_all(bounds.map(|(queue, bound)| client.set_bound(queue, Some(*bound)))).await?;

    // The fencing tokens of singletons must exceed those that the cluster of the backup has handed out.
    match client.ask(Request::RestoreToken(file.head.last_token)).await? {
        Answer::Committed => {}
        Answer::Full(reason) => return Err(ClientError::Full(reason).into()),
        _ => return Err(ClientError::unexpected().into()),
    }

    send_records(&backup, file)
        .await
        .map_err(|error| BackupError::Unfinished(Box::new(error)))
}

/// Compares the memory that all queues will take with the founders' budget.
///
/// A budget that nobody has set is only a guess, which must not stand between an operator and the only copy of the jobs.
async fn check_memory(node: &Node, needed: u64) -> Result<(), QueueError> {
    // A membership without votes has no founders.
    let founders = node.founders().await.unwrap_or_default();
    let budget = Budget::smallest(&founders, &node.view().borrow());
    let Some(budget) = budget.filter(|budget| needed > budget.capacity()) else {
        return Ok(());
    };

    let problem = format!(
        "the queues will take {} of memory, but {} may use {}, of which {} are for them",
        ByteSize(needed),
        budget.founder,
        ByteSize(budget.limit),
        ByteSize(budget.capacity())
    );
    if budget.is_set_by_hand {
        return Err(QueueError::Refused(format!(
            "{problem}: raise --max-memory, or restore fewer queues"
        )));
    }
    warn!("{problem}: the founders may run out of memory during this restore");
    Ok(())
}

/// Checks a whole backup as a restore of the queues `only`, or of all, would. Returns what that would restore, and the names
/// of those queues.
pub fn check_backup(
    path: PathBuf,
    only: Vec<Namespace>,
) -> Erased<'static, Result<(BackupSummary, Vec<Namespace>), BackupError>> {
    Erased::new(async move {
        let file = open(path, only).await?;
        Ok((file.summary, file.records.into_keys().collect()))
    })
}

/// Opens and checks a file, on a thread that may block.
async fn open(path: PathBuf, only: Vec<Namespace>) -> Result<CheckedFile, BackupError> {
    blocking(move || check_file(Reader::open(&path)?, &only)).await
}

/// Gives all restored queues the pauses of their backup, and returns their number.
pub fn resume_restored(client: &Client) -> Erased<'_, Result<usize, QueueError>> {
    Erased::new(async move {
        let mut restored = queues(client).await?;
        restored.retain(|queue| queue.restore.is_some());

        for queue in &restored {
            if queue.restore.is_some_and(|restore| !restore.is_whole) {
                return Err(refusal(
                    &queue.name,
                    "has only a part of its backup: repeat the restore first",
                ));
            }
        }

        let mut resumes = Vec::new();
        for queue in &restored {
            resumes.push(submit(client, queue.name.clone(), Action::ResumeRestored));
        }
        let results = join_all(resumes).await;
        count_resumed(&results)
    })
}

/// Sums up the results for all queues. Its error says that nothing has changed only if that holds for each of them.
fn count_resumed(results: &[Result<u64, QueueError>]) -> Result<usize, QueueError> {
    let errors: Vec<_> = results.iter().filter_map(|result| result.as_ref().err()).collect();
    let resumed = results.len() - errors.len();

    // An unconfirmed change goes before other errors, because its queue may have been resumed.
    let unconfirmed = errors.iter().find(|error| matches!(error, QueueError::Unconfirmed(_)));
    let Some(error) = unconfirmed.or(errors.first()).copied() else {
        return Ok(resumed);
    };
    if resumed == 0 {
        return Err(error.clone());
    }

    let reason = match error {
        QueueError::Unconfirmed(reason) => reason.clone(),
        error => error.to_string(),
    };
    let all = results.len();
    Err(QueueError::Unconfirmed(format!(
        "resumed {resumed} of {all} queues, so repeat this for the rest: {reason}"
    )))
}

/// Reads and checks the whole file, and counts what it has for the queues `only`, or for all. Blocks.
fn check_file(mut reader: Reader, only: &[Namespace]) -> Result<CheckedFile, BackupError> {
    let (head, additions) = reader.read_head()?;
    for (_, bound) in &additions.bounds {
        check_bound(Some(*bound)).map_err(BackupError::Invalid)?;
    }

    let mut counter = Counter::new(&head);
    let mut memory = RestoredMemory::default();
    let mut counts = RecordCounts::new();
    while let Some(mut sections) = reader.read_sections()? {
        sections.retain(|section| only.is_empty() || only.contains(&section.queue));
        counter.count(&sections);

        for Section { queue, records } in sections {
            check_records(&records).map_err(BackupError::Invalid)?;

            // The first section of a queue begins with the record of the queue itself, and no later section does.
            let declares_queue = matches!(records.first(), Some(Record::Queue(_)));
            let is_new_queue = !counts.contains_key(&queue);
            if declares_queue != is_new_queue || counts.len() > MAX_QUEUES {
                return Err(BackupError::Invalid("the queues of the backup are malformed".into()));
            }

            memory.add(&records);
            *counts.entry(queue).or_default() += records.len() as u64;
        }
    }

    if let Some(queue) = only.iter().find(|queue| !counts.contains_key(queue)) {
        return Err(refusal(
            queue,
            "is not in the backup: `dchan restore FILE --check` lists its queues",
        )
        .into());
    }

    // Goes back to the first record, for the restore.
    let mut reader = reader.rewind()?;
    reader.read_head()?;
    Ok(CheckedFile {
        reader,
        head,
        additions,
        records: counts,
        memory: memory.total(),
        summary: counter.summary,
    })
}

const NOT_EMPTY: &str = "has jobs, and a restore fills only empty queues. To restore others and keep this one, name them with \
     `dchan restore FILE --queue NAME`. To replace this one, export and discard its jobs";

/// Checks that an existing queue can take the records of the backup with this head.
fn check_queue(queue: &QueueStatus, head: &Head) -> Result<(), QueueError> {
    match queue.restore {
        Some(restore) if restore.backup != head.id => Err(refusal(
            &queue.name,
            "is being restored from another backup: finish that, or delete the queue after exporting any newer jobs",
        )),
        // This is a repeat, and the queue still has all records that it has got.
        Some(restore) if !restore.is_changed => Ok(()),
        _ if queue.jobs == JobCounts::default() => Ok(()),
        Some(_) => Err(refusal(
            &queue.name,
            "has changed since its restore began: to restore it anew, export any newer jobs, and then discard all",
        )),
        None => Err(refusal(&queue.name, NOT_EMPTY)),
    }
}

/// Reads the file a second time, and sends its records to the leader, one frame at a time.
async fn send_records(backup: &Backup, file: CheckedFile) -> Result<BackupSummary, BackupError> {
    let CheckedFile { mut reader, head, records, summary: whole, .. } = file;
    let client = backup.replicated.client();
    let position = |record| RestorePosition { backup: head.id, record };

    let mut counter = Counter::new(&head);
    let mut sent = RecordCounts::new();
    let mut skipped = 0;
    loop {
        // The reader moves to a thread that may block, and comes back with the frame.
        let (frame, returned) = blocking(move || Ok((reader.read_sections()?, reader))).await?;
        let Some(mut sections) = frame else {
            break;
        };
        reader = returned;

        sections.retain(|section| records.contains_key(&section.queue));
        counter.count(&sections);

        // Each command has the position of its first record, so that a repeated restore adds only what a queue lacks.
        let mut commands = Vec::new();
        for Section { queue, records } in sections {
            let next_record = sent.entry(queue.clone()).or_default();
            let action = Action::Restore(position(*next_record), encode(&records));
            commands.push(submit(client, queue, action));
            *next_record += records.len() as u64;
        }
        skipped += try_join_all(commands).await?.iter().sum::<u64>();
        (backup.on_progress)(counter.summary.jobs, whole.jobs);
    }

    // Only a queue that is marked as whole can be resumed.
    let mut commands = Vec::new();
    for (queue, end) in records {
        commands.push(submit(client, queue, Action::Restored(position(end))));
    }
    try_join_all(commands).await?;

    let jobs = counter.summary.jobs.saturating_sub(skipped);
    Ok(BackupSummary { jobs, ..counter.summary })
}

/// Submits a command of a restore, and turns the outcomes that mean a failure into errors. Returns the number of jobs that
/// the command has left out.
async fn submit(client: &Client, queue: Namespace, action: Action) -> Result<u64, QueueError> {
    match client.submit(&queue, action).await? {
        Outcome::Changed { .. } => Ok(0),
        Outcome::FollowUpsSkipped(jobs) => {
            warn!(%queue, jobs, "follow-ups are not restored, because their batches have others in other queues");
            Ok(jobs.into())
        }
        Outcome::FollowUpLent(follow_up) => {
            let found = client.find(None, follow_up).await?.pop();
            let its_queue =
                found.map_or("its queue".into(), |found| format!("the queue {:?}", found.queue));
            let why = format!(
                "gets back members of a batch that has ended, and its follow-up {follow_up} could run before them: pause \
                 {its_queue}, wait until that job is not running, repeat the restore, and resume that queue"
            );
            Err(refusal(&queue, &why))
        }
        Outcome::HasJobs => Err(refusal(&queue, NOT_EMPTY)),
        Outcome::NoQueue => Err(refusal(&queue, "was changed or deleted meanwhile")),
        _ => Err(ClientError::unexpected().into()),
    }
}

/// Lists the queues. A cluster that has never had any has no leader to ask.
async fn queues(client: &Client) -> Result<Vec<QueueStatus>, ClientError> {
    if client.is_in_use().await? {
        client.queues().await
    } else {
        Ok(Vec::new())
    }
}

fn refusal(queue: &Namespace, why: &str) -> QueueError {
    QueueError::Refused(format!("the queue {queue:?} {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_resume_is_refused_only_if_no_queue_can_have_changed() {
        let refused = || QueueError::Refused("no".into());
        let unconfirmed = || QueueError::Unconfirmed("late".into());
        assert_eq!(count_resumed(&[Ok(0), Ok(0)]), Ok(2));
        assert_eq!(count_resumed(&[Err(refused()), Err(refused())]), Err(refused()));
        assert_eq!(count_resumed(&[Err(refused()), Err(unconfirmed())]), Err(unconfirmed()));
        let partly = count_resumed(&[Err(refused()), Ok(0)]);
        assert!(matches!(partly, Err(QueueError::Unconfirmed(text)) if text.contains("1 of 2")));
    }
}
