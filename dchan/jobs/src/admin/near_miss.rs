//! Explains an empty result: finds a job that a slightly different selection has (rule `select-near-misses`).

use std::{fmt, time::Duration};

use dchan_core::JobId;
use tokio::time::timeout;

use crate::{
    JobState,
    client::{Client, ClientError, scan::Scan},
    info::selection::{Condition, Field, Selection},
};

/// Each variation is another scan of the queue, and nobody has asked for them.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);

/// A job that nearly matches. It is shown as a sentence, which has nothing of the job's content.
#[derive(Clone, Debug)]
pub struct NearMiss {
    /// The id of the job.
    pub id: JobId,
    /// The state of the job.
    pub state: JobState,
    /// The group of the job, if it has one.
    pub group: Option<String>,
    /// How it differs from what was asked for, as the rest of a sentence about it.
    pub difference: &'static str,
}

impl NearMiss {
    /// Looks for a near miss of a selection that has no job.
    ///
    /// # Errors
    ///
    /// Says why it is unknown whether there is one.
    pub async fn find(client: &Client, selection: &Selection) -> Result<Option<Self>, String> {
        match timeout(SEARCH_TIMEOUT, Self::scan(client, selection)).await {
            Ok(found) => found.map_err(|error| error.to_string()),
            Err(_) => Err(format!("the search for one has taken more than {SEARCH_TIMEOUT:?}")),
        }
    }

    /// Returns the selections whose jobs are near misses, the closest first. Each comes with its difference.
    pub fn variations(selection: &Selection) -> Vec<(Selection, &'static str)> {
        let in_any_state = without(selection, |condition| {
            matches!(
                condition,
                Condition::State(_)
                    | Condition::Allows(_)
                    | Condition::Retrying
                    | Condition::Scheduled
            )
        });
        let mut variations = vec![(in_any_state.clone(), "matches in all but its state")];

        for (index, condition) in in_any_state.conditions.iter().enumerate() {
            for (other, difference) in others_than(condition) {
                let mut varied = in_any_state.clone();
                varied.conditions[index] = other;
                variations.push((varied, difference));
            }
        }

        let mut of_any_age = without(selection, |condition| {
            matches!(condition, Condition::OlderThan(_) | Condition::NewerThan(_))
        });
        for condition in &mut of_any_age.conditions {
            if matches!(condition, Condition::FailedFor(_)) {
                *condition = Condition::State(JobState::Failed);
            }
        }
        variations.push((of_any_age, "matches in all but its age"));

        let of_any_group = without(selection, |condition| matches!(condition, Condition::Group(_)));
        if of_any_group
            .conditions
            .iter()
            .any(|condition| !others_than(condition).is_empty())
        {
            variations.push((of_any_group, "matches in all but its group"));
        }

        variations.retain(|(varied, _)| {
            varied.conditions != selection.conditions && varied.check().is_ok()
        });
        // That a queue has jobs in other states is no news.
        if in_any_state.conditions.is_empty() {
            variations.clear();
        }
        variations
    }

    async fn scan(client: &Client, selection: &Selection) -> Result<Option<Self>, ClientError> {
        for (varied, difference) in Self::variations(selection) {
            let mut scan = Scan::new(client, varied).at_most(1);
            while !scan.is_over() {
                if let Some(view) = scan.list_next().await?.pop() {
                    return Ok(Some(Self {
                        id: view.job.id,
                        state: view.job.state,
                        group: view.job.group,
                        difference,
                    }));
                }
            }
        }
        Ok(None)
    }
}

impl fmt::Display for NearMiss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the {} job {} {}", Condition::State(self.state), self.id, self.difference)
    }
}

/// Returns the conditions that a person may have meant by one with a text.
fn others_than(condition: &Condition) -> Vec<(Condition, &'static str)> {
    const SIMILAR: &str = "has the text in another case, or with other spaces or punctuation";

    let mut others = Vec::new();
    match condition {
        Condition::Contains(text) => {
            if let Ok(id) = text.parse() {
                others.push((Condition::Id(id), "has the text as its id, and not in its content"));
            }
            others.push((Condition::Resembles(Field::Content, text.clone()), SIMILAR));
            others.push((
                Condition::Reason(text.clone()),
                "has the text in its last error, and not in its content",
            ));
            others.push((
                Condition::Group(text.clone()),
                "has the text as its group, and not in its content",
            ));
        }
        Condition::Reason(text) => {
            others.push((Condition::Resembles(Field::Reason, text.clone()), SIMILAR));
            others.push((
                Condition::Contains(text.clone()),
                "has the text in its content, and not in its last error",
            ));
        }
        Condition::Group(name) => {
            others.push((
                Condition::Resembles(Field::Group, name.clone()),
                "is in a group with a similar name",
            ));
        }
        _ => {}
    }
    others
}

fn without(selection: &Selection, is_dropped: impl Fn(&Condition) -> bool) -> Selection {
    let mut rest = selection.clone();
    rest.conditions.retain(|condition| !is_dropped(condition));
    rest
}
