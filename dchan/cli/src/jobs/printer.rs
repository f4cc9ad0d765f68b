//! Prints a list of jobs in parts, so that its length does not matter for the memory.

use std::mem;

use super::job_rows::{JobRow, JobTable};
use crate::{escape::to_json, exit::Failure, output::write_to_stdout, stop::Stop};

/// Rows are collected until they are this many, or their texts have this many bytes. So a usual list is printed only once
/// it is complete, and the columns of its table line up.
const PART_ROWS: usize = 4096;
const PART_BYTES: usize = 1 << 20;

/// What follows the last element in a pretty array of JSON.
const END_OF_ARRAY: &str = "\n]\n";

/// Prints rows as one table, or as one array of JSON.
pub(super) struct JobPrinter<'a> {
    stop: &'a Stop,
    form: Form,
    /// The rows that are not printed yet, and the length of their texts.
    rows: Vec<JobRow>,
    bytes: usize,
    has_begun: bool,
}

enum Form {
    /// The `head` stands above the table, with an empty line between them.
    Table {
        head: String,
        table: JobTable,
    },
    Json,
}

impl<'a> JobPrinter<'a> {
    /// Prints a table below `head`, which may be empty.
    pub(super) fn table(head: String, stop: &'a Stop) -> Self {
        Self::new(Form::Table { head, table: JobTable::default() }, stop)
    }

    pub(super) fn json(stop: &'a Stop) -> Self {
        Self::new(Form::Json, stop)
    }

    fn new(form: Form, stop: &'a Stop) -> Self {
        Self { stop, form, rows: Vec::new(), bytes: 0, has_begun: false }
    }

    pub(super) async fn add(&mut self, row: JobRow) -> Result<(), Failure> {
        self.bytes += row.text_len();
        self.rows.push(row);

        if self.rows.len() >= PART_ROWS || self.bytes >= PART_BYTES {
            self.flush().await?;
        }
        Ok(())
    }

    /// Prints the rows that were added so far.
    pub(super) async fn flush(&mut self) -> Result<(), Failure> {
        write_to_stdout(self.take_part(), self.stop).await
    }

    /// Returns the rest of the text to print.
    pub(super) fn finish(mut self) -> String {
        let part = self.take_part();
        match self.form {
            Form::Table { head, .. } => head + &part,
            Form::Json if self.has_begun => part + END_OF_ARRAY,
            Form::Json => "[]\n".into(),
        }
    }

    /// Removes the collected rows, and returns their text.
    fn take_part(&mut self) -> String {
        if self.rows.is_empty() {
            return String::new();
        }
        let rows = mem::take(&mut self.rows);
        self.bytes = 0;
        let is_continued = mem::replace(&mut self.has_begun, true);

        match &mut self.form {
            Form::Table { head, table } if head.is_empty() => table.add(&rows),
            Form::Table { head, table } => mem::take(head) + "\n" + &table.add(&rows),
            Form::Json => {
                // The array stays open, and each later part has a comma in place of its opening bracket.
                let mut json = to_json(&rows);
                json.truncate(json.len() - END_OF_ARRAY.len());
                if is_continued {
                    json.replace_range(..1, ",");
                }
                json
            }
        }
    }
}
