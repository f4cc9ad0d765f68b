//! Pushes a job whose first parts must be uploaded, without leaving the parts of refused jobs on the founders' disks.
//!
//! A *probe* is the job's push with parts that do not exist. It adds nothing, but meets the same duplicate or refusal as the
//! job would, and makes the founders drop what they have of its upload.

use bytes::Bytes;
use dchan_core::{Namespace, internal::environment};

use super::{
    Client, ClientError,
    list::{self, Turn},
    split_first_parts,
};
use crate::{
    entry::{NewJob, Outcome, Upload},
    options::doubtful::NEVER_DUE,
    protocol::{Action, PARTS_OF_PROBE},
    view::budget::JOB_WITHIN_BASE,
};

/// Uploads the first parts of a push, and submits it in its turn.
pub(super) async fn run(
    client: &Client,
    queue: &Namespace,
    push: Action,
    mut turn: Turn,
) -> Result<Outcome, ClientError> {
    if !list::waits_for_room() {
        return attempt(client, queue, push, &mut turn, false).await;
    }

    // It is the probe that waits for room. If that is gone again after the upload, the founders have dropped the parts.
    loop {
        match attempt(client, queue, push.clone(), &mut turn, true).await {
            Ok(Outcome::PartsMissing) => {}
            result => return result,
        }
    }
}

async fn attempt(
    client: &Client,
    queue: &Namespace,
    mut push: Action,
    turn: &mut Turn,
    waits_for_room: bool,
) -> Result<Outcome, ClientError> {
    let Action::Push { job, size, content, options, extras } = &mut push else {
        return client.submit(queue, push).await;
    };
    let upload = environment::unpredictable();
    let probe = Action::Push {
        job: NewJob { upload: Some(Upload { id: upload, parts: PARTS_OF_PROBE }), ..job.clone() },
        size: *size,
        content: Bytes::new(),
        options: options.clone(),
        extras: extras.clone(),
    };

    turn.wait_to_upload().await;
    let may_be_too_large = *size > JOB_WITHIN_BASE;
    let needs_probe =
        waits_for_room || may_be_too_large || client.last_upload.lock().as_ref() != Some(queue);
    if needs_probe {
        turn.wait().await;
    }
    if list::has_stopped() {
        return Err(ClientError::Skipped);
    }
    if needs_probe {
        let probed = if waits_for_room {
            // It waits behind the earlier jobs of its list, and stops that list itself if it fails.
            Ok(client.submit(queue, probe.clone()).await.map_err(as_not_stored)?)
        } else {
            send_probe(client, queue, probe.clone()).await
        };
        match probed {
            Ok(Outcome::PartsMissing | Outcome::OutOfTurn) => {}
            Ok(Outcome::TooLarge { limit }) if !waits_for_room => {
                return Err(fail(ClientError::TooLarge { size: *size, limit }));
            }
            Ok(Outcome::NeverDue) if !waits_for_room => {
                return Err(fail(ClientError::Refused(NEVER_DUE.into())));
            }
            Ok(outcome) => return Ok(outcome),
            Err(error) => return Err(fail(error)),
        }
    }

    let uploaded = client.upload(upload, split_first_parts(content)).await;
    turn.wait().await;
    let result = match uploaded {
        Ok(upload) => {
            job.upload = Some(upload);
            let submitted = client.submit(queue, push);
            // A push that waits may need another attempt, which the later jobs of its list must not overtake.
            if !waits_for_room {
                turn.end();
            }
            submitted.await
        }
        Err(ClientError::Full(_)) if waits_for_room => Ok(Outcome::PartsMissing),
        Err(error) => Err(fail(error)),
    };
    *client.last_upload.lock() = (result == Ok(Outcome::Added)).then(|| queue.clone());

    if result == Err(ClientError::Skipped) {
        // This usually meets the refusal that has stopped the list. If it does not arrive, the parts expire.
        let _has_dropped_parts = send_probe(client, queue, probe).await;
    }
    result
}

async fn send_probe(
    client: &Client,
    queue: &Namespace,
    probe: Action,
) -> Result<Outcome, ClientError> {
    // Its missing parts would stop the list of the job, so it has a list of its own.
    let probing = list::as_list(false, async { client.submit(queue, probe).await });
    probing.await.map_err(as_not_stored)
}

/// Returns the error of a job whose probe has failed. Whatever has become of the probe, the job is not stored.
fn as_not_stored(error: ClientError) -> ClientError {
    match error {
        ClientError::Unconfirmed(reason) => ClientError::NoQuorum(reason),
        error => error,
    }
}

/// Stops the list of a job that is not submitted, and returns the error of that job.
fn fail(error: ClientError) -> ClientError {
    if list::has_stopped() {
        return ClientError::Skipped;
    }

    list::stop_list();
    error
}
