//! Handles key presses.
//!
//! The *first page* lists all channels, services and nodes. `Enter` *opens* the page of one of these *entities*. The
//! *target* is what the selected line stands for, such as an entity or a failed job. An `Action` is a change of a
//! queue, which the event loop carries out.

use dchan::overview::{Act, Action};
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

use super::{
    details::Entity,
    row::{FailedJob, Target},
    state::{Aim, Footer, State},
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
    /// Handles a key. Its meaning depends on what the footer is for.
    pub(super) fn press(&mut self, key: KeyEvent) -> KeyOutcome {
        // In raw mode, Ctrl-C arrives as a key and not as a signal.
        if key.modifiers.intersects(KeyModifiers::CONTROL | KeyModifiers::ALT) {
            return if key.code == KeyCode::Char('c') {
                KeyOutcome::Quit
            } else {
                KeyOutcome::Nothing
            };
        }

        // Any key ends a question or the help, so the footer is reset unless the key's handler sets it again.
        let footer = std::mem::replace(&mut self.footer, Footer::Keys);
        match footer {
            Footer::Filter => {
                self.type_filter(key.code);
                KeyOutcome::Nothing
            }
            Footer::Question { action, .. } => self.answer(action, key.code),
            Footer::Help => KeyOutcome::Nothing,
            Footer::Keys => {
                self.message = None;
                self.command(key.code)
            }
        }
    }

    /// Handles a key while the user is neither typing a filter nor being asked.
    fn command(&mut self, key: KeyCode) -> KeyOutcome {
        match key {
            KeyCode::Char('q') => return KeyOutcome::Quit,
            KeyCode::Char('?') => self.footer = Footer::Help,
            KeyCode::Char('f') => self.toggle_freeze(),
            KeyCode::Down | KeyCode::Char('j') => self.move_selection(1),
            KeyCode::Up | KeyCode::Char('k') => self.move_selection(-1),
            KeyCode::PageDown => self.move_selection(PAGE_LINES),
            KeyCode::PageUp => self.move_selection(-PAGE_LINES),
            KeyCode::Enter => self.enter(),
            KeyCode::Esc => self.go_back(),
            // The keys above work on every page, and those below only on the first one.
            _ if self.opened().is_some() => return self.change_queue(key),
            KeyCode::Tab => self.next_table(),
            KeyCode::Char('/') => self.footer = Footer::Filter,
            KeyCode::Char('s') => self.sort_by_next_column(),
            KeyCode::Char('S') => self.list.reverse_sorting(),
            _ => {}
        }

        KeyOutcome::Nothing
    }

    fn move_selection(&mut self, lines: isize) {
        let index = self.selected(&self.page().selectables());
        self.select(index.saturating_add_signed(lines));
    }

    fn enter(&mut self) {
        if let Some(Target::Entity(path)) = self.target() {
            self.open(path);
        }
    }

    /// Returns to the previous page. On the first page, clears the filter.
    fn go_back(&mut self) {
        if self.opened().is_some() {
            self.close();
        } else {
            self.list.filter.clear();
        }
    }

    /// Shows the next table, and selects its first row.
    fn next_table(&mut self) {
        let mut from_current =
            self.tables().into_iter().skip_while(|table| *table != self.list.table);
        self.list.table = from_current.nth(1).unwrap_or(Table::Channels);

        // The rows follow the troubles.
        let first_row = self.page().troubles.len();
        self.select(first_row);
    }

    fn sort_by_next_column(&mut self) {
        let columns = self.list.table.columns(&self.shown().snapshot);
        let column = self.list.sort_by_next(columns);

        let by = column.map_or("severity and name", |column| column.head);
        self.message = Some(format!("Sorted by {by}"));
    }

    /// Edits the filter. Only `Esc` and `Enter` end the typing.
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

    /// Handles the keys that change the open queue or its selected job. They do nothing on the page of another entity.
    fn change_queue(&mut self, key: KeyCode) -> KeyOutcome {
        let Some(Entity::Channel(channel)) = self.entity().filter(|entity| entity.is_queue())
        else {
            return KeyOutcome::Nothing;
        };
        let queue = channel.name.clone();
        let is_paused = channel.paused;

        match (key, self.target()) {
            (KeyCode::Char('p'), _) => self.begin(Action::pause(&queue, !is_paused)),
            (KeyCode::Char(key @ ('r' | 'd' | 'R' | 'D')), Some(Target::Job(job))) => {
                self.change_jobs(key, &queue, &job)
            }
            (KeyCode::Char('c'), Some(Target::Running { id, name })) => {
                let text = format!("Cancel {}? y/N", cut(&name, MAX_NAME_WIDTH, self.terminal));
                let action = Action::job(Act::Cancel, &queue, &id);
                self.footer = Footer::Question { text, action };
                KeyOutcome::Nothing
            }
            (KeyCode::Char('c'), _) => {
                self.message = Some("Select a running job of a queue first".into());
                KeyOutcome::Nothing
            }
            (KeyCode::Char('r' | 'd' | 'R' | 'D'), _) => {
                self.message = Some("Select a failed job first".into());
                KeyOutcome::Nothing
            }
            _ => KeyOutcome::Nothing,
        }
    }

    /// Retries or discards the selected job or, with a capital letter, all jobs that have failed for its reason. Jobs that
    /// have failed since the snapshot on the screen are spared.
    fn change_jobs(&mut self, key: char, queue: &str, job: &FailedJob) -> KeyOutcome {
        let all = |act| Action::shown(act, queue, &job.reason, &job.cursor);
        let one = |act| Action::job(act, queue, &job.id);
        let name = cut(&job.name, MAX_NAME_WIDTH, self.terminal);
        match key {
            // The other keys ask, and name their jobs.
            'r' | 'R' if self.aim == Aim::Displaced => {
                self.aim = Aim::Chosen;
                self.message =
                    Some("Another job is selected by now, so nothing has changed".into());
                KeyOutcome::Nothing
            }
            'r' if job.lacks_members => {
                let text = format!("Run {name} although its batch is incomplete? y/N");
                self.footer = Footer::Question { text, action: one(Act::Retry) };
                KeyOutcome::Nothing
            }
            'R' if job.lacks_members => {
                self.message = Some(
                    "Retry the failed members of its batch, or press r to run it anyway".into(),
                );
                KeyOutcome::Nothing
            }
            'r' => self.begin(one(Act::Retry)),
            'R' => self.begin(all(Act::RetryShown)),
            'd' => self.confirm_discard(&name, one(Act::Discard)),
            _ if job.count == 1 => self.confirm_discard("1 job", all(Act::DiscardShown)),
            _ => self.confirm_discard(&format!("{} jobs", job.count), all(Act::DiscardShown)),
        }
    }

    /// Asks the user before `action` discards jobs, which `what` describes.
    fn confirm_discard(&mut self, what: &str, action: Action) -> KeyOutcome {
        self.footer = Footer::Question { text: format!("Permanently discard {what}? y/N"), action };
        KeyOutcome::Nothing
    }

    /// Handles the key that follows a question. Any key but `y` means no.
    fn answer(&mut self, action: Action, key: KeyCode) -> KeyOutcome {
        if matches!(key, KeyCode::Char('y' | 'Y')) {
            self.begin(action)
        } else {
            KeyOutcome::Nothing
        }
    }

    /// Has the event loop run an action. The action's result then replaces the message.
    fn begin(&mut self, action: Action) -> KeyOutcome {
        if !matches!(action.act, Act::Pause | Act::Resume) {
            self.aim = Aim::Changed;
        }
        self.message = Some("Waiting for the result".into());
        KeyOutcome::Do(action)
    }
}
