use super::*;

#[tokio::test]
async fn a_job_goes_from_its_push_to_its_end() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    assert_eq!(store.push(job(7, "body")).await.unwrap(), Insertion::New);
    assert_eq!(store.push(job(7, "again")).await.unwrap(), Insertion::Known(7));
    assert_eq!(store.counts(), Counts { waiting: 1, ..Counts::default() });
    let begun = store.begin_next().unwrap().unwrap();
    assert_eq!((begun.id, begun.attempt), (7, 1));
    assert_eq!((&begun.schema[..], &begun.body[..]), (&b"schema"[..], &b"body"[..]));
    assert_eq!(store.begin_next().unwrap(), None);
    store.fail(7, "out of paper");
    let failed = store.list(State::Failed, None, 10);
    assert_eq!(failed.len(), 1);
    assert_eq!(failed[0].reason.as_deref(), Some("out of paper"));
    store.retry_after(7, Duration::ZERO, "", true);
    assert_eq!(store.begin_next().unwrap().unwrap().attempt, 2);
    store.finish(&[7]);
    assert_eq!(store.counts(), Counts::default());
    assert_eq!(store.push(job(7, "anew")).await.unwrap(), Insertion::New);
}

#[tokio::test]
async fn all_states_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    for id in 1..=5 {
        let unique = (id == 5).then(|| "invoice 5".into());
        let delay = Duration::from_secs(if id == 5 { 60 } else { 0 });
        store
            .push(NewJob { unique, delay, ..job(id, vec![id as u8; 10]) })
            .await
            .unwrap();
    }
    for id in 1..=3 {
        assert_eq!(store.begin_next().unwrap().unwrap().id, id);
    }
    store.fail(1, "no such file");
    store.finish(&[2]);
    store.close().await;
    assert!(matches!(store.push(job(9, "late")).await, Err(StoreError::Closed { .. })));
    assert!(matches!(store.begin_next(), Err(StoreError::Closed { .. })));

    // The directory is unlocked, though the store is still there.
    let again = open(dir.path());
    assert_eq!(again.counts(), Counts { waiting: 1, delayed: 1, running: 1, failed: 1 });
    assert_eq!(again.interrupted(), [3]);
    let begun = again.begin_next().unwrap().unwrap();
    assert_eq!((begun.id, &begun.body[..]), (4, &[4; 10][..]));
    assert_eq!(again.begin_next().unwrap(), None, "the interrupted job is held back");
    assert_eq!(again.interrupted(), [3], "only those of the last process");
    again.retry_after(3, Duration::ZERO, "its process ended", true);
    assert_eq!(again.interrupted(), []);
    assert_eq!(again.begin_next().unwrap().unwrap().attempt, 2);
    assert_eq!(again.list(State::Failed, None, 9)[0].reason.as_deref(), Some("no such file"));
    let delayed = &again.list(State::Delayed, None, 9)[0];
    assert_eq!(delayed.unique.as_deref(), Some("invoice 5"));
    assert!(delayed.due_in <= Duration::from_secs(60) && !delayed.due_in.is_zero());
    let same_key = NewJob { unique: Some("invoice 5".into()), ..job(6, "") };
    assert_eq!(again.push(same_key).await.unwrap(), Insertion::Known(5));
}

#[tokio::test]
async fn a_directory_has_one_user() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let error = Store::open(dir.path()).err().unwrap();
    let text = error.to_string();
    assert!(
        text.contains(&std::process::id().to_string()) && text.contains("stop that one"),
        "{text}"
    );
    drop(store);
    open(dir.path());
}

#[tokio::test]
async fn a_large_job_has_a_file_of_its_own_until_it_is_done() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let body: Vec<u8> = (0..5_000_000_u32).map(|byte| (byte / 7) as u8).collect();
    store.push(job(1, "small")).await.unwrap();
    store.push(job(2, body.clone())).await.unwrap();
    assert_eq!(store.push(job(2, body.clone())).await.unwrap(), Insertion::Known(2));
    store.push(job(3, "behind it")).await.unwrap();
    assert!(dir.path().join("0000000002.log").exists());
    drop(store);
    let store = open(dir.path());
    assert_eq!(store.begin_next().unwrap().unwrap().body, "small");
    assert!(store.begin_next().unwrap().unwrap().body == body);
    assert_eq!(store.begin_next().unwrap().unwrap().body, "behind it");
    store.finish(&[1, 2, 3]);
    let is_gone = async {
        while dir.path().join("0000000002.log").exists() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), is_gone)
        .await
        .expect("its file is removed");
}

#[tokio::test]
async fn submitted_jobs_keep_their_order_and_change_in_bulk() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let delay = |id| Duration::from_secs(if id < 5000 { 0 } else { 3600 });
    let submit = |id| store.submit(NewJob { delay: delay(id), ..job(id, "") });
    let answers: Vec<_> = (0..5010).map(submit).collect();
    for answer in answers.into_iter().rev() {
        assert_eq!(answer.await.unwrap(), Insertion::New);
    }
    for id in 0..2501 {
        assert_eq!(store.begin_next().unwrap().unwrap().id, id);
    }
    (1..2501).for_each(|id| store.fail(id, "it broke"));
    let states = [0, 1, 2501, 5000, 5010].map(|id| store.state(id));
    let expected = [State::Running, State::Failed, State::Waiting, State::Delayed].map(Some);
    assert_eq!((&states[..4], states[4]), (&expected[..], None));
    assert_eq!(store.discard_all(State::Waiting), (2501..5000).collect::<Vec<_>>());
    assert_eq!((store.discard_all(State::Running), store.restart_all(State::Running)), (vec![], 0));
    assert_eq!(store.restart_all(State::Failed), 2500);
    drop(store);
    let store = open(dir.path());
    assert_eq!(store.counts(), Counts { waiting: 2500, delayed: 10, running: 1, failed: 0 });
    assert_eq!(store.attempts(2500), Some(0));
}

#[tokio::test]
async fn a_preview_reads_only_the_beginning_of_a_job() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let body: Vec<u8> = (0..100_000_u32).map(|byte| (byte / 3) as u8).collect();
    let unique = Some("k".repeat(10_000).into());
    store.push(job(1, "short")).await.unwrap();
    store.push(NewJob { unique, ..job(2, body.clone()) }).await.unwrap();
    // A read of the whole job fails from now on.
    let place = store.shared.catalog.lock().index.get(2).unwrap().location;
    let file = store.shared.log.lock().file(1).unwrap();
    file.write_at(b"damage", u64::from(place.offset + place.len) - 6).unwrap();
    assert!(store.read(2).is_err() && store.preview(2, usize::MAX).is_err());
    let preview = store.preview(2, 80).unwrap().unwrap();
    assert_eq!((preview.len, &preview.start[..]), (100_000, &body[..80]));
    let short = store.preview(1, 80).unwrap().unwrap();
    assert_eq!(
        (&short.schema[..], short.len, &short.start[..]),
        (&b"schema"[..], 5, &b"short"[..])
    );
    assert_eq!(store.preview(3, 80).unwrap(), None);
}

#[tokio::test]
async fn only_a_closed_queue_is_deleted() {
    let parent = tempfile::tempdir().unwrap();
    let (dir, other) = (parent.path().join("mails"), parent.path().join("other"));
    let (store, _other) = (open(&dir), open(&other));
    store.push(job(1, "")).await.unwrap();
    assert!(matches!(Store::delete(&dir), Err(StoreError::InUse { .. })));
    store.close().await;
    Store::delete(&dir).unwrap();
    Store::delete(&dir).unwrap();
    let entries = || std::fs::read_dir(parent.path()).unwrap().count();
    assert_eq!(entries(), 1);
    // A crash after the rename leaves this, which is no queue.
    let left = "%trash-0123456789abcdef";
    std::fs::create_dir_all(parent.path().join(left).join("part")).unwrap();
    assert_eq!(crate::open::name_of(left), None);
    Store::finish_deletions(parent.path()).unwrap();
    assert!(entries() == 1 && other.exists());
    assert_eq!(open(&dir).counts(), Counts::default());
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn an_idle_store_has_no_thread_and_only_its_lock_file_open() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().canonicalize().unwrap();
    let store = open(&path);
    let is_idle = || {
        let descriptors = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
        let files = descriptors.filter_map(|entry| std::fs::read_link(entry.path()).ok());
        // A thread would share the store.
        files.filter(|file| file.starts_with(&path)).eq([path.join("lock")])
            && std::sync::Arc::strong_count(&store.shared) == 1
    };
    let becomes_idle = || {
        tokio::time::timeout(Duration::from_secs(60), async {
            while !is_idle() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        })
    };
    assert!(is_idle());
    store.push(job(1, "first")).await.unwrap();
    becomes_idle().await.unwrap();
    assert_eq!(store.read(1).unwrap().unwrap().body, "first");
    becomes_idle().await.unwrap();
    store.finish(&[1]);
    store.push(job(2, "second")).await.unwrap();
    store.close().await;
    assert_eq!(open(&path).begin_next().unwrap().unwrap().body, "second");
}
