//! The tables of a queue: its running jobs, priorities, groups and schedules.

use dchan::overview::{
    Dispatch, GroupRow, JobRow, PriorityRow, ScheduleRow,
    units::{short, time},
};

use super::{
    details::{JOBS, job_cells},
    grid::{Column, Grid},
    look::Capabilities,
    row::{Cell, Row, Target},
    text::escaped,
};

// The arguments of a column are its head, the snapshot's field by which troubles highlight it, its width, and its rank.
// On a narrow screen, the column with the highest rank is left out first.
const PRIORITIES: [Column; 2] =
    [Column::number("waiting", "waiting", 8, 0), Column::number("oldest", "oldest", 7, 1)];
const GROUPS: [Column; 1] = [Column::number("jobs", "jobs", 8, 0)];
const SCHEDULES: [Column; 3] = [
    Column::text("timing", "timing", 28, 1),
    Column::number("next in", "next", 7, 0),
    Column::text("", "problem", 30, 2),
];

/// Returns all four tables, even those without rows.
pub(super) fn grids(dispatch: &Dispatch, terminal: Capabilities) -> [Grid; 4] {
    let running = dispatch.running.iter().map(|job| running_row(job, terminal));
    let priorities = dispatch.priorities.iter().map(|priority| priority_row(priority, terminal));
    let groups = dispatch.groups.iter().map(|group| group_row(group, terminal));
    let schedules = dispatch.schedules.iter().map(|schedule| schedule_row(schedule, terminal));

    [
        Grid::new("RUNNING".into(), &JOBS, running.collect()).with_wide_names(),
        Grid::new("PRIORITIES".into(), &PRIORITIES, priorities.collect()),
        Grid::new("LARGEST GROUPS".into(), &GROUPS, groups.collect()),
        Grid::new("SCHEDULES".into(), &SCHEDULES, schedules.collect()),
    ]
}

fn running_row(job: &JobRow, terminal: Capabilities) -> Row {
    let name = escaped(&job.job, terminal);
    let target = Target::Running { id: job.id.clone(), name: name.clone() };
    Row::new(name, job_cells(job), target)
}

fn priority_row(priority: &PriorityRow, terminal: Capabilities) -> Row {
    let cells =
        vec![Cell::number(priority.waiting as f64, short), Cell::number(priority.oldest, time)];
    row_without_action("priority", &priority.priority, cells, terminal)
}

fn group_row(group: &GroupRow, terminal: Capabilities) -> Row {
    let cells = vec![Cell::number(group.jobs as f64, short)];
    row_without_action("group", &group.group, cells, terminal)
}

fn schedule_row(schedule: &ScheduleRow, terminal: Capabilities) -> Row {
    let cells = vec![
        Cell::text(escaped(&schedule.timing, terminal)),
        Cell::optional(schedule.next, time),
        Cell::text(schedule_note(schedule, terminal)),
    ];
    row_without_action("schedule", &schedule.name, cells, terminal)
}

/// Why a schedule adds no jobs or, if it does, what has become of its last job.
fn schedule_note(schedule: &ScheduleRow, terminal: Capabilities) -> String {
    if schedule.paused {
        "paused".into()
    } else if !schedule.problem.is_empty() {
        escaped(&schedule.problem, terminal)
    } else if schedule.skipped > 0 {
        format!("{} skipped", schedule.skipped)
    } else if !schedule.last_status.is_empty() {
        format!("last job: {}", escaped(&schedule.last_status, terminal))
    } else {
        String::new()
    }
}

fn row_without_action(kind: &str, name: &str, cells: Vec<Cell>, terminal: Capabilities) -> Row {
    Row::new(escaped(name, terminal), cells, Target::Other(format!("{kind}/{name}")))
}
