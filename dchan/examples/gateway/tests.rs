//! The relay, the workers and the bills in a simulated cluster, whose clock is virtual.

use std::{fs, time::Duration};

use dchan::{Items, Server, testing::Cluster};
use tempfile::TempDir;
use tokio::time::sleep;

use super::{
    billing::{Bill, Database, Ending, LOST_AFTER},
    relay::{Answer, Piece, Refusal, Relay},
    worker::{self, Prompt, SLOTS, Token},
};

/// The nodes before this one are the instances, and the founders.
const FIRST_WORKER: usize = 3;

struct Gateway {
    cluster: Cluster,
    relays: Vec<Relay>,
    _workers: Vec<Server>,
    bills: TempDir,
}

impl Gateway {
    /// Starts three instances, and a worker for each of these models.
    async fn start(models: &[&str]) -> anyhow::Result<Self> {
        let cluster = Cluster::start(FIRST_WORKER + models.len()).founders(FIRST_WORKER).await;
        let bills = tempfile::tempdir()?;

        let mut workers = Vec::new();
        for (nth, model) in models.iter().enumerate() {
            workers.push(worker::serve(&cluster.node(FIRST_WORKER + nth), model).await?);
        }

        let mut relays = Vec::new();
        for at in 0..FIRST_WORKER {
            relays.push(Relay::open(&cluster.node(at)).await?);
            cluster.spawn(at, Database::open(bills.path().into())?.store_bills(cluster.node(at)));
        }
        Ok(Self { cluster, relays, _workers: workers, bills })
    }

    /// Asks an instance for an answer whose tokens are the numbers below `tokens`. Each takes 100 ms.
    fn ask(&self, at: usize, model: &str, tokens: u64) -> Result<Answer, Refusal> {
        let text = (0..tokens).map(|number| format!("{number} ")).collect();
        self.relays[at].ask(model.into(), Prompt { text })
    }

    /// Returns the bill of a request, after the time in which a second one would have come.
    async fn bill(&self, request: &str) -> anyhow::Result<(u64, Ending)> {
        sleep(Duration::from_secs(5)).await;
        assert_eq!(self.cluster.drain().await?, []);
        let stored = self.stored(request)?;

        // The database would hide a second bill.
        fs::remove_file(self.bills.path().join(request))?;
        self.cluster.skip(LOST_AFTER).await;
        assert_eq!(self.cluster.drain().await?, []);
        assert!(self.stored(request).is_err(), "it is billed twice");
        Ok((stored.tokens, stored.ending))
    }

    fn stored(&self, request: &str) -> anyhow::Result<Bill> {
        Ok(serde_json::from_slice(&fs::read(self.bills.path().join(request))?)?)
    }
}

/// Reads the tokens with these numbers.
async fn read_tokens(answer: &mut Answer, numbers: std::ops::Range<u64>) {
    for number in numbers {
        match answer.pieces.recv().await {
            Some(Piece::Token(token)) => assert_eq!(token.text, number.to_string()),
            other => panic!("expected the token {number}, and found {other:?}"),
        }
    }
}

/// Reads on from the token with this number. Returns the number of all tokens, and the last piece.
async fn read_rest(answer: &mut Answer, mut next: u64) -> (u64, Piece) {
    loop {
        match answer.pieces.recv().await.expect("a last piece") {
            Piece::Token(token) => assert_eq!(token.text, next.to_string()),
            last => return (next, last),
        }
        next += 1;
    }
}

#[tokio::test(start_paused = true)]
async fn a_whole_answer_is_billed_once() -> anyhow::Result<()> {
    let gateway = Gateway::start(&["small"]).await?;
    let mut answer = gateway.ask(0, "small", 20)?;

    assert_eq!(read_rest(&mut answer, 0).await, (20, Piece::End));
    assert_eq!(gateway.bill(&answer.request).await?, (20, Ending::Whole));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_request_goes_only_to_a_worker_with_its_model() -> anyhow::Result<()> {
    let gateway = Gateway::start(&["small"]).await?;
    assert_eq!(gateway.ask(0, "huge", 1).err(), Some(Refusal::UnknownModel));

    let mut answer = gateway.ask(0, "large", 1)?;
    assert!(matches!(read_rest(&mut answer, 0).await, (0, Piece::Error(_))));
    assert_eq!(gateway.bill(&answer.request).await?, (0, Ending::Cut));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_client_that_leaves_frees_its_slot_for_another_instance() -> anyhow::Result<()> {
    let gateway = Gateway::start(&["small"]).await?;
    let mut running = Vec::new();
    for _ in 0..SLOTS {
        let mut answer = gateway.ask(0, "small", 1000)?;
        read_tokens(&mut answer, 0..3).await;
        running.push(answer);
    }

    let mut waiting = gateway.ask(1, "small", 5)?;
    sleep(Duration::from_secs(3)).await;
    assert!(waiting.pieces.is_empty());

    let request = running.remove(0).request;
    assert_eq!(read_rest(&mut waiting, 0).await, (5, Piece::End));
    drop(running);
    // One further token was waiting for the client.
    assert_eq!(gateway.bill(&request).await?, (4, Ending::Cancelled));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_client_that_never_reads_is_cut() -> anyhow::Result<()> {
    let gateway = Gateway::start(&["small"]).await?;
    let mut answer = gateway.ask(0, "small", 20)?;
    sleep(Duration::from_secs(310)).await;

    assert_eq!(gateway.bill(&answer.request).await?, (1, Ending::Cut));
    assert!(matches!(read_rest(&mut answer, 0).await, (1, Piece::Error(_))));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_error_of_a_worker_is_not_shown_to_the_client() -> anyhow::Result<()> {
    let gateway = Gateway::start(&[]).await?;
    let node = gateway.cluster.node(1);
    node.set_tags([("model", "small")]).await?;
    let fail = async |_: Prompt, _: Items<Token>| Err::<(), _>("cannot open /secret");
    let _server = node.serve_stream("generate", fail).await?;

    let mut answer = gateway.ask(0, "small", 1)?;
    let error = Piece::Error("no worker has finished the answer".into());
    assert_eq!(read_rest(&mut answer, 0).await, (0, error));
    assert_eq!(gateway.bill(&answer.request).await?, (0, Ending::Cut));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_killed_worker_cuts_its_answer() -> anyhow::Result<()> {
    let gateway = Gateway::start(&["small"]).await?;
    let mut answer = gateway.ask(0, "small", 20)?;
    read_tokens(&mut answer, 0..3).await;
    gateway.cluster.kill(FIRST_WORKER).await;

    let (tokens, last) = read_rest(&mut answer, 3).await;
    assert!(tokens < 20 && matches!(last, Piece::Error(_)), "{tokens} tokens, and {last:?}");
    assert_eq!(gateway.bill(&answer.request).await?, (tokens, Ending::Cut));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_worker_that_is_killed_before_the_first_token_is_replaced() -> anyhow::Result<()> {
    let gateway = Gateway::start(&["small", "small"]).await?;
    let mut answers = Vec::new();
    for _ in 0..2 * SLOTS {
        answers.push(gateway.ask(0, "small", 5)?);
    }

    // All slots are busy now, and no token exists yet.
    sleep(Duration::from_millis(90)).await;
    gateway.cluster.kill(FIRST_WORKER).await;
    for answer in &mut answers {
        assert_eq!(read_rest(answer, 0).await, (5, Piece::End));
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_deploy_of_a_worker_finishes_short_answers_and_cuts_long_ones() -> anyhow::Result<()> {
    let gateway = Gateway::start(&["small"]).await?;
    let mut short = gateway.ask(0, "small", 20)?;
    let mut long = gateway.ask(1, "small", 1000)?;
    read_tokens(&mut short, 0..3).await;
    read_tokens(&mut long, 0..3).await;

    let stopping = gateway.cluster.node(FIRST_WORKER).shutdown();
    let (stopped, short, long) =
        tokio::join!(biased; stopping, read_rest(&mut short, 3), read_rest(&mut long, 3));
    stopped?;
    assert_eq!(short, (20, Piece::End));
    assert!(matches!(long, (20..1000, Piece::Error(_))), "{long:?}");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_deploy_of_an_instance_bills_its_answers() -> anyhow::Result<()> {
    let gateway = Gateway::start(&["small"]).await?;
    let mut short = gateway.ask(0, "small", 20)?;
    let mut long = gateway.ask(0, "small", 1000)?;

    let stopping = async {
        gateway.relays[0].drain().await;
        gateway.cluster.node(0).shutdown().await
    };
    let (stopped, of_short, (tokens, last)) =
        tokio::join!(biased; stopping, read_rest(&mut short, 0), read_rest(&mut long, 0));
    stopped?;
    assert_eq!(of_short, (20, Piece::End));
    assert_eq!(last, Piece::Error("this instance is stopping".into()));
    assert_eq!(gateway.ask(0, "small", 1).err(), Some(Refusal::Stopping));

    assert_eq!(gateway.bill(&long.request).await?, (tokens, Ending::Cut));
    assert_eq!(gateway.stored(&short.request)?.ending, Ending::Whole);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_request_of_a_killed_instance_is_billed_by_another() -> anyhow::Result<()> {
    let gateway = Gateway::start(&["small"]).await?;
    let mut answer = gateway.ask(0, "small", 1000)?;
    read_tokens(&mut answer, 0..3).await;

    gateway.cluster.kill(0).await;
    gateway.cluster.skip(LOST_AFTER).await;
    assert_eq!(gateway.bill(&answer.request).await?, (0, Ending::Lost));
    Ok(())
}

#[test]
fn only_the_first_bill_of_a_request_is_stored() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let database = Database::open(dir.path().into())?;
    let first = Bill { request: "a".into(), model: "small".into(), tokens: 3, ending: Ending::Cut };
    database.insert(&first)?;
    database.insert(&Bill { tokens: 4, ..first.clone() })?;

    assert_eq!(serde_json::from_slice::<Bill>(&fs::read(dir.path().join("a"))?)?, first);
    assert_eq!(fs::read_dir(dir.path())?.count(), 1);
    Ok(())
}
