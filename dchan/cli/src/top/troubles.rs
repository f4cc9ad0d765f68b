//! Renders problems and their advice.
//!
//! A *trouble* is a problem that the snapshot reports. Its *level* is 2 if it is critical, 1 for a warning, and 0 for a
//! *hint*, which is only advice. Its texts say `what` is wrong, `why`, and what to do (`todo`).

use dchan::overview::Trouble;
use dchan_core::internal::counted;
use ratatui::text::{Line, Span};

use super::{
    look::{self, Capabilities},
    tables::contains,
    text::escaped,
};

/// From this width of the screen on, the advice is shown in the line of its problem.
const WIDE_FORM_WIDTH: usize = 110;

/// How much is said of each trouble.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// What is wrong, why, and what to do, a line each.
    Whole,
    /// What is wrong and what to do in one line, and why in a second one.
    Wide,
    /// What is wrong, and what to do, a line each.
    Short,
}

impl Form {
    /// The form for `count` troubles on a screen of that width, where they can have `max_lines`.
    pub(super) fn fitting(width: usize, count: usize, max_lines: usize) -> Self {
        // The reasons of many troubles would take the lines of the tables. So the whole form may use only half the lines.
        let whole_lines = count * Self::Whole.height();

        if width >= WIDE_FORM_WIDTH {
            Self::Wide
        } else if whole_lines <= max_lines / 2 {
            Self::Whole
        } else {
            Self::Short
        }
    }

    /// How many lines a trouble has.
    pub(super) fn height(self) -> usize {
        if self == Self::Whole { 3 } else { 2 }
    }

    /// The lines of a trouble. Of a selected trouble, the mark and the problem are highlighted.
    pub(super) fn lines(
        self,
        trouble: &Trouble,
        is_selected: bool,
        terminal: Capabilities,
    ) -> Vec<Line<'static>> {
        let Trouble { level, what, why, todo, .. } = trouble;
        let mut style = look::of_level(*level);
        if is_selected {
            style = style.patch(look::REVERSED);
        }

        // Level 0 is a hint.
        let sign = if *level == 0 {
            "i".to_owned()
        } else {
            "!".repeat(usize::from(*level))
        };
        let mark = Span::styled(format!("{sign:3}"), style);
        let what = Span::styled(escaped(what, terminal), style);
        let why = Line::styled(format!("   {}", escaped(why, terminal)), look::DIM);
        let todo = format!("{} {}", terminal.spell("→"), escaped(todo, terminal));

        match self {
            Self::Whole => vec![vec![mark, what].into(), why, format!("   {todo}").into()],
            Self::Wide => vec![vec![mark, what, format!(" {todo}").into()].into(), why],
            Self::Short => vec![vec![mark, what].into(), format!("   {todo}").into()],
        }
    }
}

/// Whether the filter occurs in the texts of a trouble, or in the name of an entity that it concerns.
pub(super) fn matches_filter(trouble: &Trouble, filter: &str) -> bool {
    let names = trouble.on.iter().filter_map(|path| path.split_once('/')).map(|(_, name)| name);
    let texts = [&*trouble.what, &trouble.why, &trouble.todo];
    texts.into_iter().chain(names).any(|text| contains(text, filter))
}

/// Counts the problems by level, as in `2 critical, 3 warnings`.
pub(super) fn summary(troubles: &[Trouble]) -> String {
    let critical = troubles.iter().filter(|trouble| trouble.level >= look::CRITICAL).count();
    let warnings = troubles.len() - critical;
    let of_warnings = counted(warnings as u64, "warning");

    match (critical, warnings) {
        (0, 0) => "no problems".into(),
        (_, 0) => format!("{critical} critical"),
        (0, _) => of_warnings,
        _ => format!("{critical} critical, {of_warnings}"),
    }
}
