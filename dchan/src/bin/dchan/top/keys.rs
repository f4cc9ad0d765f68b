//! Handles key presses.

use dchan::overview::{Act, Action};
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

use super::{
    details::Entity,
    row::{FailedJob, Target},
    state::{Footer, State},
    tables::Table,
    text::cut,
};

/// How many lines `PgUp` and `PgDn` go.
const PAGE_LINES: isize = 10;

/// How wide the name of a job in a question is, at most.
const MAX_NAME_WIDTH: usize = 40;

/// What a key asks of the program, apart from what it has changed on the screen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum KeyOutcome {
    Nothing,
    Quit,
    Do(Action),
}

impl State {
    /// Does what the key says.
    pub(super) fn press(&mut self, key: KeyEvent) -> KeyOutcome {
        if key.modifiers.intersects(KeyModifiers::CONTROL | KeyModifiers::ALT) {
            return if key.code == KeyCode::Char('c') {
                KeyOutcome::Quit
            } else {
                KeyOutcome::Nothing
            };
        }
        match std::mem::replace(&mut self.footer, Footer::Keys) {
            Footer::Filter => self.type_filter(key.code),
            Footer::Question { action, .. } => return self.answer(action, key.code),
            Footer::Help => {}
            Footer::Keys => {
                self.message = None;
                return self.command(key.code);
            }
        }
        KeyOutcome::Nothing
    }

    fn command(&mut self, key: KeyCode) -> KeyOutcome {
        match key {
            KeyCode::Char('q') => return KeyOutcome::Quit,
            KeyCode::Char('?') => self.footer = Footer::Help,
            KeyCode::Char('f') => self.freeze_or_go_on(),
            KeyCode::Down | KeyCode::Char('j') => self.step(1),
            KeyCode::Up | KeyCode::Char('k') => self.step(-1),
            KeyCode::PageDown => self.step(PAGE_LINES),
            KeyCode::PageUp => self.step(-PAGE_LINES),
            KeyCode::Enter => self.enter(),
            KeyCode::Esc => self.go_back(),
            _ if self.opened().is_some() => return self.change(key),
            KeyCode::Tab => self.next_table(),
            KeyCode::Char('/') => self.footer = Footer::Filter,
            KeyCode::Char('s') => self.sort_by_next_column(),
            KeyCode::Char('S') => self.list.sort_other_way_round(),
            _ => {}
        }
        KeyOutcome::Nothing
    }

    fn step(&mut self, lines: isize) {
        let at = self.marked(&self.page().stops());
        self.mark(at.saturating_add_signed(lines));
    }

    fn enter(&mut self) {
        if let Some(Target::Entity(on)) = self.target() {
            self.open(on);
        }
    }

    /// Returns to the last page. On the first one, ends the filter.
    fn go_back(&mut self) {
        if !self.close() {
            self.list.filter.clear();
        }
    }

    /// Shows the next table, and marks its first row.
    fn next_table(&mut self) {
        self.list.table = Table::ALL[(self.list.table as usize + 1) % Table::ALL.len()];
        self.mark(self.page().troubles.len());
    }

    fn sort_by_next_column(&mut self) {
        let columns = self.list.table.columns(&self.news().snapshot);
        let by = self
            .list
            .sort_by_next(columns)
            .map_or("severity and name", |column| column.head);
        self.message = Some(format!("Sorted by {by}"));
    }

    fn type_filter(&mut self, key: KeyCode) {
        self.footer = Footer::Filter;
        match key {
            KeyCode::Char(char) => self.list.filter.push(char),
            KeyCode::Backspace => _ = self.list.filter.pop(),
            KeyCode::Esc => {
                self.list.filter.clear();
                self.footer = Footer::Keys;
            }
            KeyCode::Enter => self.footer = Footer::Keys,
            _ => {}
        }
    }

    /// Changes the queue that is open.
    fn change(&mut self, key: KeyCode) -> KeyOutcome {
        let Some(Entity::Channel(queue)) = self.thing().filter(|thing| thing.is_queue()) else {
            return KeyOutcome::Nothing;
        };
        let (queue, is_paused) = (queue.name.clone(), queue.paused);
        match (key, self.target()) {
            (KeyCode::Char('p'), _) => self.begin(Action::pause(&queue, !is_paused)),
            (KeyCode::Char(key @ ('r' | 'd' | 'R' | 'D')), Some(Target::Job(job))) => {
                self.change_jobs(key, &queue, &job)
            }
            (KeyCode::Char('c'), Some(Target::Running { id, name })) => {
                let text = format!("Cancel {}? y/N", cut(&name, MAX_NAME_WIDTH, self.look));
                self.footer =
                    Footer::Question { text, action: Action::job(Act::Cancel, &queue, &id) };
                KeyOutcome::Nothing
            }
            (KeyCode::Char('c'), _) => {
                self.message = Some("Select a running job of a replicated queue first".into());
                KeyOutcome::Nothing
            }
            (KeyCode::Char('r' | 'd' | 'R' | 'D'), _) => {
                self.message = Some("Select a failed job first".into());
                KeyOutcome::Nothing
            }
            _ => KeyOutcome::Nothing,
        }
    }

    /// Retries or discards the marked job or, with a capital, all with its reason that were on the screen.
    fn change_jobs(&mut self, key: char, queue: &str, job: &FailedJob) -> KeyOutcome {
        let all = |act| Action::reason(act, queue, &job.reason, &job.newest);
        match key {
            'r' => self.begin(Action::job(Act::Retry, queue, &job.id)),
            'R' => self.begin(all(Act::Retry)),
            'd' => {
                let name = cut(&job.name, MAX_NAME_WIDTH, self.look);
                self.ask(&name, Action::job(Act::Discard, queue, &job.id))
            }
            _ if job.count == 1 => self.ask("1 job", all(Act::Discard)),
            _ => self.ask(&format!("{} jobs", job.count), all(Act::Discard)),
        }
    }

    fn ask(&mut self, what: &str, action: Action) -> KeyOutcome {
        self.footer = Footer::Question { text: format!("Permanently discard {what}? y/N"), action };
        KeyOutcome::Nothing
    }

    fn answer(&mut self, action: Action, key: KeyCode) -> KeyOutcome {
        if matches!(key, KeyCode::Char('y' | 'Y')) {
            self.begin(action)
        } else {
            KeyOutcome::Nothing
        }
    }

    fn begin(&mut self, action: Action) -> KeyOutcome {
        self.message = Some("Waiting for the result".into());
        KeyOutcome::Do(action)
    }
}
