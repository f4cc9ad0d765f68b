//! Programs that return from `main` without a shutdown.
//!
//! Each runs on a runtime of its own, which ends right after it, as that of `#[tokio::main]` does. Its node waits for at most
//! a second, which a busy machine can exceed. Such a run proves nothing, so the test is repeated.

use std::{path::PathBuf, time::Duration};

use dchan::{Addr, JobCounts, Node};
use dchan_test_support::{PATIENCE, Wait, soon};
use futures::StreamExt;
use tokio::{runtime::Builder, sync::oneshot, time::Instant};

const LONGEST_WAIT: Duration = Duration::from_secs(1);
const MAX_RUNS: usize = 20;

/// A program has used up the time for which its node waits.
struct TooSlow(Duration);

/// Runs a program on a thread that belongs to no task. It returns the time of its end, before its variables are dropped.
async fn run_main(main: impl AsyncFnOnce() -> Instant + Send + 'static) -> Result<(), TooSlow> {
    let (ended, end) = oneshot::channel();
    std::thread::spawn(move || {
        let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let waited = runtime.block_on(main()).elapsed();
        drop(runtime);
        let _test_has_failed = ended.send(waited);
    });

    let waited = soon("the end of the program", end).await.expect("the program has panicked");
    if waited < LONGEST_WAIT {
        Ok(())
    } else {
        Err(TooSlow(waited))
    }
}

/// Repeats a test until its programs have ended in time.
async fn repeat_if_too_slow(test: impl AsyncFn() -> Result<(), TooSlow>) {
    for _ in 0..MAX_RUNS {
        if test().await.is_ok() {
            return;
        }
    }
    panic!("the node has waited in vain in each of {MAX_RUNS} runs");
}

async fn found() -> Node {
    soon("a founder", Node::builder("127.0.0.1:0").start()).await.unwrap()
}

async fn found_in(dir: PathBuf) -> Node {
    soon("a founder", Node::builder("127.0.0.1:0").data_dir(dir).start())
        .await
        .unwrap()
}

async fn join(founder: Addr) -> Node {
    Node::builder("127.0.0.1:0").founders([founder]).join().start().await.unwrap()
}

async fn send_and_return(has_server: bool) -> Result<(), TooSlow> {
    const MESSAGES: u32 = 1000;
    let node = found().await;
    let founder = node.addr().clone();
    let mut receiver = node.receiver::<u32>("numbers").await.unwrap();
    receiver.close_when_done();
    let receiving = tokio::spawn(receiver.collect::<Vec<_>>());

    run_main(async move || {
        let node = join(founder).await;
        let mut _server = None;
        if has_server {
            _server = Some(node.serve("echo", async |number: u32| number).await.unwrap());
        }

        let sender = node.sender::<u32>("numbers").await.unwrap();
        for number in 0..MESSAGES {
            sender.send(number).await.unwrap();
        }
        Instant::now()
    })
    .await?;

    let received = soon("the end of the channel", receiving).await.unwrap();
    assert_eq!(received, Vec::from_iter((0..MESSAGES).map(Ok)));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sent_messages_arrive_and_their_channel_ends() {
    repeat_if_too_slow(async || send_and_return(false).await).await;
}

/// The task of a server holds the node a little longer than `main` does.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn so_they_do_from_a_program_with_a_server() {
    repeat_if_too_slow(async || send_and_return(true).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn published_messages_arrive() {
    repeat_if_too_slow(async || {
        let node = found().await;
        let founder = node.addr().clone();
        let subjects = node.subjects::<u32>("news").await.unwrap();
        let mut subscription = subjects.subscribe("today").unwrap();

        run_main(async move || {
            let node = join(founder).await;
            let subjects = node.subjects::<u32>("news").await.unwrap();
            for number in 0..100 {
                subjects.publish("today", number).await.unwrap();
            }
            Instant::now()
        })
        .await?;

        for number in 0..100 {
            assert_eq!(*soon("a message", subscription.recv()).await.unwrap(), number);
        }
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sender_learns_what_was_taken() {
    repeat_if_too_slow(async || {
        let node = found().await;
        let sender = node.sender::<u32>("numbers").await.unwrap();

        for number in 0..3 {
            let founder = node.addr().clone();
            let program = run_main(async move || {
                let node = join(founder).await;
                let mut receiver = node.receiver::<u32>("numbers").await.unwrap();
                assert_eq!(receiver.recv().await, Ok(Some(number)));
                Instant::now()
            });
            let (ended, sent) = tokio::join!(program, soon("a receiver", sender.send(number)));
            sent.unwrap();
            ended?;

            soon("a flush", sender.flush()).await.unwrap();
        }
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_that_were_done_do_not_run_again() {
    repeat_if_too_slow(async || {
        let dir = tempfile::tempdir().unwrap();
        let node = found_in(dir.path().into()).await;
        let tasks = soon("the queue", node.jobs::<u32>("tasks")).await.unwrap();

        for number in 0..3 {
            soon("a push", tasks.push(number)).await.unwrap();
            let founder = node.addr().clone();
            run_main(async move || {
                let node = join(founder).await;
                let mut worker = node.worker::<u32>("tasks").await.unwrap();
                worker.recv().await.unwrap().unwrap().done();
                Instant::now()
            })
            .await?;

            let is_over = async || tasks.counts().await.unwrap().running == 0;
            Wait::at_most(PATIENCE).until_async("the end of the job", is_over).await;
            assert_eq!(tasks.counts().await.unwrap(), JobCounts::default());
        }
        node.shutdown().await.unwrap();
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn a_founder_stores_the_outcome_of_its_own_job() {
    repeat_if_too_slow(async || {
        let dir = tempfile::tempdir().unwrap();

        for number in 0..3 {
            let path = dir.path().to_owned();
            run_main(async move || {
                let node = found_in(path).await;
                let tasks = node.jobs::<u32>("tasks").await.unwrap();
                assert_eq!(tasks.counts().await.unwrap(), JobCounts::default());

                tasks.push(number).await.unwrap();
                let mut worker = node.worker::<u32>("tasks").await.unwrap();
                worker.recv().await.unwrap().unwrap().done();
                Instant::now()
            })
            .await?;
        }
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_receiver_that_takes_nothing_holds_up_the_end_only_briefly() {
    let node = found().await;
    let founder = node.addr().clone();
    let _receiver = node.receiver::<u32>("numbers").await.unwrap();

    let program = run_main(async move || {
        let node = join(founder).await;
        node.sender::<u32>("numbers").await.unwrap().send(1).await.unwrap();
        Instant::now()
    });

    let TooSlow(waited) = program.await.unwrap_err();
    assert!(waited < 20 * LONGEST_WAIT, "{waited:?}");
}
