//! Answers beyond the size limit, in virtual time.

use super::answer_lanes::{client, serve};
use crate::{
    Config,
    node::tests::{Cluster, log_file::LogFile},
};

const LIMIT: u64 = 100_000;

fn limited(config: &mut Config) {
    config.limits.message = LIMIT;
}

#[tokio::test(start_paused = true)]
async fn an_answer_that_is_too_large_names_its_size_and_the_limit() {
    let limit_of_caller: [fn(&mut Config); 3] = [limited, |_| {}, |_| {}];
    let limit_of_server: [fn(&mut Config); 3] = [|_| {}, limited, |_| {}];
    for settings in [limit_of_caller, limit_of_server] {
        let log = LogFile::start();
        let cluster = Cluster::start_with(settings).await;
        let _server = serve(&cluster.b, "export").await;
        let export = client(&cluster.a, "export").await;

        // The first answer waits for its lane, and the second finds it open.
        for _ in 0..2 {
            let error = export.call(200_000).await.unwrap_err();
            assert!(error.may_have_run());
            let text = error.to_string();
            assert!(text.contains("2000") && text.contains("at most 100000"), "{text}");
            export.call(10_000).await.unwrap();
        }

        let line = log.only_line_with("an answer cannot be sent");
        for part in ["export", "2000", "at most 100000"] {
            assert!(line.contains(part), "{line}");
        }
    }
}
