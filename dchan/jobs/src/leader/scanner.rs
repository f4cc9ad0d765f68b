//! Answers with one page of a selection (rule `select-pages`).
//!
//! A page takes a few *rounds*. Each lists some hundred jobs under the locks, and reads and searches their contents outside
//! of them, off the runtime. Large jobs are left to the client, because the leader may not have the memory for them.
//!
//! While jobs are being pushed, a scan is *gentle*: it has short rounds and small pages, and rests as long as it works. A push
//! then seldom waits for a lock or a processor.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use dchan_core::internal::environment;
use tokio::time::{Instant, sleep};

use super::{Leader, browse, filter::Filter, queries};
use crate::{
    base::content,
    entry::{JobNumber, Millis, Role},
    info::{
        selection::{
            Bookmark, Condition, Details, Match, Page, PageRequest, Purpose, Start, WaitingFollowUp,
        },
        text_search::{Shown, TextSearch},
    },
    protocol::Answer,
    state::{Job, Phase, State, raft_time},
};

/// The limits of one round.
const ROUND_JOBS: usize = 512;
const ROUND_BYTES: usize = 512 << 10;
/// The limits of one page.
const PAGE_ROUNDS: usize = 32;
const PAGE_TIME: Duration = Duration::from_millis(50);
const PAGE_BYTES: usize = 512 << 10;
/// A scan is gentle for so long after a push.
const GENTLE_TIME: Duration = Duration::from_millis(500);
/// The limits of a gentle scan.
const GENTLE_ROUND_JOBS: usize = 128;
const GENTLE_PAGE_BYTES: usize = 64 << 10;
const MAX_REST: Duration = Duration::from_millis(10);
/// About how many bytes a match adds to a page, and how many its details add without their texts.
const MATCH_BYTES: usize = 64;
const DETAILS_BYTES: usize = 128;
/// The longest JSON that the leader makes of a job, in bytes.
const MAX_JSON_LEN: usize = 2 << 20;

/// A page while it is being filled.
struct Scanner {
    leader: Arc<Leader>,
    request: PageRequest,
    search: TextSearch,
    is_gentle: bool,
    page: Page,
    /// About how large the page is.
    bytes: usize,
    /// The jobs that this round looks at, and those of them for which the conditions on the state hold.
    listed: Vec<JobNumber>,
    candidates: Vec<Candidate>,
}

struct Candidate {
    number: JobNumber,
    key: Option<Box<str>>,
    /// The content is left to the client.
    is_unread: bool,
    content: Option<Bytes>,
    excerpt: Option<String>,
}

/// Returns `None` if this member cannot read its files, or has lost its majority meanwhile.
pub(super) async fn answer(leader: &Arc<Leader>, request: PageRequest) -> Option<Answer> {
    if let Some(reason) = leader.raft.read(|state| why_refused(state, &request)) {
        return Some(Answer::Refused(reason));
    }

    let start = match request.start {
        Some(start) => start,
        None => begin(leader, request.purpose).await,
    };
    let mut scanner = Scanner::new(leader.clone(), request, start);
    let _turn = leader.scan_turn.lock().await;
    let began = Instant::now();

    for _ in 0..PAGE_ROUNDS {
        if scanner.page.bookmark.is_at_end() || scanner.is_full() {
            break;
        }

        let round_began = Instant::now();
        scanner = environment::spawn_reading(move || scanner.list()).await.ok()?;
        let contents = match scanner.blobs() {
            blobs if blobs.is_empty() => Vec::new(),
            blobs => leader.raft.read_blobs(blobs, scanner.round_bytes()).await.ok()?,
        };
        scanner = environment::spawn_reading(move || scanner.finish_round(contents)).await.ok()?;

        if scanner.is_gentle {
            sleep(round_began.elapsed().min(MAX_REST)).await;
        }

        if began.elapsed() >= PAGE_TIME {
            break;
        }
    }

    // A member that no longer leads may have dropped the state that it has just read.
    leader.term.has_majority().then_some(Answer::Selected(scanner.page))
}

/// Returns the start of a new scan.
async fn begin(leader: &Leader, purpose: Purpose) -> Start {
    let (end, applied_at) = leader.raft.read(|state| (state.jobs().end(), state.now()));
    let start = Start {
        end,
        // An export must not miss a job because that has had another attempt meanwhile.
        states_until: if purpose == Purpose::Export {
            Millis::MAX
        } else {
            applied_at
        },
        raft_time: raft_time(leader.raft.now()),
        wall: leader.wall_clock.now() / 1000,
        is_repeat: false,
    };

    // Times are whole milliseconds. A job that changed within that of the start, after the scan has looked at it, would
    // seem to have changed before.
    sleep(Duration::from_millis(1)).await;
    start
}

fn why_refused(state: &State, request: &PageRequest) -> Option<String> {
    let selection = &request.selection;
    let Some(queue) = state.number_of(&selection.queue) else {
        return Some(selection.no_queue());
    };
    if request.purpose == Purpose::Export && state.is_restoring(queue) {
        return Some("the queue has only a part of its backup: repeat the restore first".into());
    }

    // The scan's own changes can end its batch, which may then be forgotten.
    if request.start.is_some() {
        return None;
    }
    selection.conditions.iter().find_map(|condition| match condition {
        Condition::Batch(id) if state.batches().get(*id).is_none() => {
            Some(format!("there is no batch {id}"))
        }
        _ => None,
    })
}

impl Scanner {
    fn new(leader: Arc<Leader>, request: PageRequest, start: Start) -> Self {
        let bookmark = Bookmark { start, next: request.first };
        let pushed_at = leader.agenda.lock().pushed_at;

        let mut scanner = Self {
            leader,
            search: TextSearch::new(&request.selection),
            is_gentle: pushed_at.is_some_and(|time| time.elapsed() < GENTLE_TIME),
            request,
            page: Page { matches: Vec::new(), bookmark, scanned: 0, total: 0 },
            bytes: 0,
            listed: Vec::new(),
            candidates: Vec::new(),
        };
        scanner.page.total = scanner.with_filter(|filter| filter.count_in_states());
        scanner
    }

    fn round_jobs(&self) -> usize {
        if self.is_gentle { GENTLE_ROUND_JOBS } else { ROUND_JOBS }
    }

    /// What is read beyond the end of the page is read again for the next one.
    fn round_bytes(&self) -> usize {
        ROUND_BYTES.min(self.page_bytes())
    }

    fn page_bytes(&self) -> usize {
        // A small page of a change would take more commits, and hold up more pushes.
        let is_small = self.is_gentle && self.request.purpose == Purpose::Export;
        if is_small { GENTLE_PAGE_BYTES } else { PAGE_BYTES }
    }

    /// A page ends with an unread job, so that its client has only one large job in memory.
    fn is_full(&self) -> bool {
        self.page.matches.len() >= self.request.most
            || self.bytes >= self.page_bytes()
            || self.page.matches.last().is_some_and(|last| last.is_unread)
    }

    fn needs_contents(&self) -> bool {
        self.request.purpose != Purpose::Count || !self.search.is_empty()
    }

    /// Runs `work` under the locks. A queue that is deleted by now gives the default result.
    fn with_filter<R: Default>(&self, work: impl FnOnce(&Filter<'_>) -> R) -> R {
        let selection = &self.request.selection;
        self.leader.with(|agenda, state| {
            let Some(queue) = state.number_of(&selection.queue) else {
                return R::default();
            };
            let lending = agenda.queues.entry(queue).or_default();
            work(&Filter { selection, start: self.page.bookmark.start, state, queue, lending })
        })
    }

    /// Begins a round: finds the next candidates.
    fn list(mut self) -> Self {
        (self.listed, self.candidates) = self.with_filter(|filter| {
            let listed = filter.candidates(self.page.bookmark.next, self.round_jobs());

            let mut candidates = Vec::new();
            for &number in &listed {
                if let Some(job) = filter.matching(number) {
                    candidates.push(Candidate {
                        number,
                        key: job.unique().map(Into::into),
                        is_unread: job.has_parts() && self.needs_contents(),
                        content: None,
                        excerpt: None,
                    });
                }
            }
            (listed, candidates)
        });
        self
    }

    /// Returns the blobs of the first candidates, as far as this page needs them.
    fn blobs(&self) -> Vec<u64> {
        if !self.needs_contents() {
            return Vec::new();
        }
        let small = self.candidates.iter().take_while(|job| !job.is_unread);
        small.map(|job| job.number).collect()
    }

    /// Adds the matches among the candidates to the page. The round ends early if not all have their `contents`.
    fn finish_round(mut self, contents: Vec<Option<Bytes>>) -> Self {
        let mut next = match self.listed.get(self.round_jobs() - 1) {
            Some(last) => last + 1,
            None => self.page.bookmark.start.end,
        };

        let mut contents = contents.into_iter();
        let mut found = Vec::new();
        for mut job in std::mem::take(&mut self.candidates) {
            if self.needs_contents() && !job.is_unread {
                let Some(content) = contents.next() else {
                    next = job.number;
                    break;
                };
                // A job whose content is released is over.
                if !content.is_some_and(|content| self.examine(&mut job, content)) {
                    continue;
                }
            }
            found.push(job);
        }

        let matches: Vec<_> = self.with_filter(|filter| {
            found.into_iter().filter_map(|job| self.describe(filter, job)).collect()
        });
        for job in matches {
            if self.is_full() {
                next = job.number;
                break;
            }
            self.bytes += size_of_match(&job);
            self.page.matches.push(job);
        }

        self.page.scanned += self.listed.partition_point(|number| *number < next);
        self.page.bookmark.next = next;
        self
    }

    /// Searches the content of a job, and keeps what the page needs of it. Returns whether the job may match.
    fn examine(&self, job: &mut Candidate, content: Bytes) -> bool {
        if self.request.purpose == Purpose::Export {
            job.content = Some(content.clone());
            if self.search.is_empty() {
                return true;
            }
        }

        if let Some((headers, message)) = content::decode(&content)
            && let Some(value) = Shown::<MAX_JSON_LEN>::of(&message)
        {
            job.excerpt = self.search.find(&value, job.key.as_deref(), &headers);
            return job.excerpt.is_some();
        }

        job.is_unread = true;
        true
    }

    /// Returns `None` if the job has ceased to match while it was read.
    fn describe(&self, filter: &Filter<'_>, candidate: Candidate) -> Option<Match> {
        let Candidate { number, is_unread, content, excerpt, .. } = candidate;
        let state = filter.state;
        let job = filter.matching(number)?;

        // The client needs the key of an unread job for its search.
        let mut details = None;
        if self.request.purpose != Purpose::Count || is_unread {
            let now = raft_time(self.leader.raft.now());
            let mut view = browse::view(filter.lending, state, number, now)?;
            view.excerpt = excerpt;
            if self.request.purpose == Purpose::Export {
                view.job = queries::describe_for_export(state, number, job, view.job.state, now);
            }

            let retries = state.jobs().retries(number).clone();
            let background = state.jobs().background(number, job);
            details = Some(Box::new(Details { view, retries, background, content }));
        }

        let follow_up = follow_up_of(state, job).map(Box::new);
        Some(Match { number, id: job.id(), is_unread, follow_up, details })
    }
}

/// Returns the follow-up that waits for a job.
fn follow_up_of(state: &State, job: &Job) -> Option<WaitingFollowUp> {
    let Role::Member(batch) = *job.role()? else {
        return None;
    };
    if job.phase == Phase::Failed {
        return None;
    }

    let follow_up = state.jobs().get(state.batches().get(batch)?.waiting_follow_up()?)?;
    let queue = state.queue(follow_up.queue)?.name.clone();
    let even_if_incomplete = !follow_up.needs_complete_batch();
    Some(WaitingFollowUp { batch, queue, id: follow_up.id(), even_if_incomplete })
}

fn size_of_match(job: &Match) -> usize {
    let mut bytes = MATCH_BYTES;
    if let Some(follow_up) = &job.follow_up {
        bytes += MATCH_BYTES + follow_up.queue.as_str().len();
    }
    if let Some(Details { view, content, .. }) = job.details.as_deref() {
        let job = &view.job;
        let texts = [&view.excerpt, &job.reason, &job.unique, &job.group, &job.topic];
        bytes += DETAILS_BYTES + content.as_ref().map_or(0, Bytes::len);
        bytes += texts.into_iter().flatten().map(String::len).sum::<usize>();
    }
    bytes
}
