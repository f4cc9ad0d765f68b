//! Refuses the options of `dchan push` and `dchan publish` that can only lose jobs, before the command joins a cluster.

use std::time::Duration;

use dchan::JobId;
use dchan_jobs::internal::{check_expiry, check_id, check_key};

use super::{PublishArgs, PushArgs};

pub(super) fn check_push(args: &PushArgs) -> Result<(), String> {
    if args.revive && !args.import {
        return Err("--revive needs --import".into());
    }
    if args.even_if_incomplete && args.after_batch.is_none() {
        return Err("--even-if-incomplete needs --after-batch".into());
    }

    if let Some(key) = &args.unique {
        check_key("--unique", key)?;
    }
    check_given_id("--id", args.id)?;
    check_given_id("--ids", args.ids)?;
    check_given_id("--batch", args.batch)?;
    check_given_id("--after-batch", args.after_batch)?;

    // The push itself checks the expiry against `--at`, which goes by the leader's clock.
    check_given_expiry(args.after, args.expires_after)
}

pub(super) fn check_publish(args: &PublishArgs) -> Result<(), String> {
    check_given_id("--id", args.id)?;
    check_given_id("--ids", args.ids)?;
    check_given_expiry(args.after, args.expires_after)
}

fn check_given_id(option: &str, id: Option<JobId>) -> Result<(), String> {
    id.map_or(Ok(()), |id| check_id(option, id))
}

fn check_given_expiry(delay: Option<Duration>, expiry: Option<Duration>) -> Result<(), String> {
    let (Some(delay), Some(expiry)) = (delay, expiry) else {
        return Ok(());
    };
    check_expiry(delay, expiry).map_err(|why| format!("--expires-after: {why}"))
}
