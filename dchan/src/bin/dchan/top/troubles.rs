//! Renders problems and their advice.

use dchan::overview::Trouble;
use ratatui::text::{Line, Span};

use super::{
    look::{self, Capabilities},
    tables::contains,
    text::escaped,
};

/// How much is said of each trouble.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// What is wrong, why, and what to do, a line each.
    Whole,
    /// The same, with what to do behind what is wrong.
    Wide,
    /// What is wrong, and what to do.
    Short,
}

impl Form {
    /// The form for a screen of that width, where troubles can have so many lines: the reasons of many troubles would take
    /// the lines of the tables.
    pub(super) fn fitting(width: usize, troubles: usize, most: usize) -> Self {
        if width >= 110 {
            Self::Wide
        } else if troubles * 6 <= most {
            Self::Whole
        } else {
            Self::Short
        }
    }

    /// How many lines a trouble has.
    pub(super) fn height(self) -> usize {
        if self == Self::Whole { 3 } else { 2 }
    }

    /// The lines of a trouble. If it is marked, what is wrong is.
    pub(super) fn lines(
        self,
        trouble: &Trouble,
        is_marked: bool,
        look: Capabilities,
    ) -> Vec<Line<'static>> {
        let Trouble { level, what, why, todo, .. } = trouble;
        let style = look::of_level(*level);
        let style = if is_marked { style.patch(look::MARKED) } else { style };
        let mark = if *level == 0 {
            "i".into()
        } else {
            "!".repeat((*level).into())
        };
        let mark = Span::styled(format!("{mark:3}"), style);
        let what = Span::styled(escaped(what, look), style);
        let why = Line::styled(format!("   {}", escaped(why, look)), look::SOFT);
        let todo = format!("{} {}", look.spell("→"), escaped(todo, look));
        match self {
            Self::Whole => vec![vec![mark, what].into(), why, format!("   {todo}").into()],
            Self::Wide => vec![vec![mark, what, format!(" {todo}").into()].into(), why],
            Self::Short => vec![vec![mark, what].into(), format!("   {todo}").into()],
        }
    }
}

/// Whether a trouble contains the filter, or concerns something with such a name.
pub(super) fn is_found(trouble: &Trouble, filter: &str) -> bool {
    let names = trouble.on.iter().filter_map(|on| on.split_once('/')).map(|(_, name)| name);
    let texts = [&*trouble.what, &trouble.why, &trouble.todo];
    texts.into_iter().chain(names).any(|text| contains(text, filter))
}

/// Counts the problems by level, as in `2 critical, 3 warnings`.
pub(super) fn summary(troubles: &[Trouble]) -> String {
    let critical = troubles.iter().filter(|trouble| trouble.level > 1).count();
    let warnings = troubles.len() - critical;
    let counted = crate::plural::count(warnings as u64, "warning");
    match (critical, warnings) {
        (0, 0) => "no problems".into(),
        (_, 0) => format!("{critical} critical"),
        (0, _) => counted,
        _ => format!("{critical} critical, {counted}"),
    }
}
