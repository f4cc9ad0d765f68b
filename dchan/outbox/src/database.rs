//! One connection to the database, and all statements of the relay.
//!
//! Behind PgBouncer, each transaction can have another connection. So nothing here outlives a transaction: settings are
//! local, the lock is that of the transaction, and statements have no names.
//!
//! The column `destination` names the queue or topic of a row, and is null once the row has an error. All searches use its
//! index, so rows that wait or have errors cost the others nothing.

use std::{collections::BTreeMap, pin::pin, time::Duration};

use futures::TryStreamExt;
use parking_lot::Mutex;
use tokio::time::timeout;
use tokio_postgres::{
    Client, Row, SimpleQueryMessage,
    types::{ToSql, Type},
};

use crate::{
    connection::Connection,
    fault::{Fault, all_of, is_transient},
    row,
    table::{Table, literal},
};

/// How long the relay waits for the database. It exceeds `statement_timeout`, whose error says more.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(35);
/// How long the database lets a silent relay keep its locks, behind which a migration and all inserts may wait.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// The first half of the key of the advisory lock. The second half is the table's oid.
const LOCK_CLASS: i32 = i32::from_be_bytes(*b"dchn");
/// Counting more rows with errors would delay the others.
const MAX_COUNTED_ERRORS: usize = 100_000;
/// The most rows of one kind whose `error` or `queue` is changed without reading them.
const MAX_CHANGED: usize = 8000;

/// The destination of a row whose `queue` is empty, until [`Database::clear_blanks`] gives it the right one.
pub(crate) const BLANK_QUEUE: &str = "queue ";
/// The condition for a row whose id the application has left unset.
const LACKS_ID: &str = "(id IS NULL OR id = '00000000-0000-0000-0000-000000000000')";

pub(crate) struct Database<'a> {
    connection: Connection,
    table: &'a str,
    /// An expression for the table's oid.
    oid: String,
    /// The schema in which the table is, or in which it would be created.
    schema: Option<String>,
    /// In a database with another encoding, not every text can be sent in either direction.
    is_utf8: bool,
    /// The rows whose content was last asked for, unless heads were asked for since.
    last_read: Mutex<Option<Vec<i64>>>,
}

/// What a transaction has found at its beginning.
#[derive(Clone, Copy)]
pub(crate) struct Turn {
    /// No other relay works on the table.
    pub(crate) has_lock: bool,
    /// A trigger, a foreign key or a rule may keep single rows from being deleted.
    pub(crate) may_keep_rows: bool,
    /// The outbox is no view or foreign table.
    is_table: bool,
    /// A table that dchan 0.6 has created lacks this column. A migration can add it at any time, but not during a
    /// transaction.
    has_until_begun: bool,
}

/// The first row of a destination.
pub(crate) struct Head {
    pub(crate) destination: String,
    pub(crate) number: i64,
    /// In bytes.
    pub(crate) size: i64,
    pub(crate) age: Duration,
}

/// How much of a destination's first rows is to be read.
pub(crate) struct Quota<'a> {
    pub(crate) destination: &'a str,
    pub(crate) rows: i64,
    pub(crate) bytes: i64,
}

/// The rows that a quota allows for.
pub(crate) struct Selection {
    pub(crate) destination: String,
    /// By the rows' numbers. A row gets another version when it is changed.
    pub(crate) versions: BTreeMap<i64, String>,
    /// The numbers of those rows whose id is unset.
    pub(crate) without_id: Vec<i64>,
    /// The destination has later rows.
    pub(crate) is_truncated: bool,
}

/// The rows that are passed over.
pub(crate) struct Parked {
    /// The number of rows with an error.
    pub(crate) failed: u64,
    /// One of these errors.
    pub(crate) failure: Option<String>,
    /// The number of rows whose `error` is merely empty.
    pub(crate) blank_errors: u64,
    pub(crate) has_blank_queue: bool,
    /// A row has neither a destination nor an error, as the table does not generate the former.
    pub(crate) has_stray_rows: bool,
}

impl<'a> Database<'a> {
    pub(crate) async fn new(connection: Connection, table: &'a Table) -> Result<Self, Fault> {
        let query = "SELECT current_setting('server_encoding') = 'UTF8', coalesce(
                         (SELECT nspname FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
                          WHERE pg_class.oid = to_regclass($1)),
                         current_schema()
                     )::text";
        let name = &table.quoted;
        let row = in_time(connection.client.query_typed_one(query, &[(name, Type::TEXT)])).await?;

        Ok(Self {
            connection,
            table: name,
            oid: table.oid(),
            is_utf8: row.try_get(0)?,
            schema: row.try_get(1)?,
            last_read: Mutex::default(),
        })
    }

    pub(crate) fn schema(&self) -> Option<&str> {
        self.schema.as_deref()
    }

    pub(crate) fn into_connection(self) -> Connection {
        self.connection
    }

    /// Tries the statements, so that a wrong table or role shows before there is a row.
    pub(crate) async fn try_statements(&self) -> Result<(), Fault> {
        let turn = self.begin().await?;
        self.read(turn, &[], |_| Ok(())).await?;
        self.delete(&[]).await?;
        self.set_errors(&[]).await?;
        self.commit().await
    }

    /// Begins a transaction, and takes the lock unless another relay has it.
    pub(crate) async fn begin(&self) -> Result<Turn, Fault> {
        let statements = format!("{}; {}", self.begin_statements(), self.catalog_query());
        let answers = in_time(self.client().simple_query(&statements)).await?;
        Ok(Turn::new(&answers))
    }

    pub(crate) async fn commit(&self) -> Result<(), Fault> {
        in_time(self.client().batch_execute("COMMIT")).await
    }

    /// Commits, so that all which this transaction has seen or written survives a crash, and begins the next one.
    ///
    /// With `synchronous_commit = off`, an application's rows are visible before they are on disk. A commit flushes all
    /// earlier ones, but only if its transaction has written to the log. So this locks one of these rows, and returns `None`
    /// if they are all busy.
    pub(crate) async fn flush(&self, numbers: &[i64]) -> Result<Option<Turn>, Fault> {
        let statements = format!(
            "SELECT true AS has_written FROM {table} WHERE number = ANY({numbers}) LIMIT 1 FOR UPDATE SKIP LOCKED;
             COMMIT;
             {begin};
             {catalog}",
            table = self.table,
            numbers = array_literal(numbers),
            begin = self.begin_statements(),
            catalog = self.catalog_query(),
        );

        let answers = in_time(self.client().simple_query(&statements)).await?;
        Ok(is_true(&answers, "has_written").then(|| Turn::new(&answers)))
    }

    /// Returns the heads of up to `most` destinations that follow `after`, with one lookup for each (a loose index scan).
    pub(crate) async fn heads(&self, after: &str, most: usize) -> Result<Vec<Head>, Fault> {
        // An application that leaves `created_at` unset writes the year 1 or 1970, which tells no age.
        let query = format!(
            "{heads}
             SELECT destination, number::int8, coalesce(size, 0)::int8,
                    CASE WHEN created_at > '1971-01-01'
                         THEN date_part('epoch', clock_timestamp()) - date_part('epoch', created_at) ELSE 0 END
             FROM dchan_heads LIMIT {most}",
            heads = self.with_heads("$1"),
        );
        *self.last_read.lock() = None;

        let mut heads = Vec::new();
        for row in in_time(self.client().query_typed(&query, &[(&after, Type::TEXT)])).await? {
            heads.push(Head {
                destination: row.try_get(0)?,
                number: row.try_get::<_, Option<i64>>(1)?.ok_or(Fault::NoNumber)?,
                size: row.try_get(2)?,
                age: Duration::try_from_secs_f64(row.try_get(3)?).unwrap_or_default(),
            });
        }
        Ok(heads)
    }

    /// Selects the first rows of some destinations, without reading their content.
    pub(crate) async fn select(
        &self,
        turn: Turn,
        quotas: &[Quota<'_>],
    ) -> Result<Vec<Selection>, Fault> {
        // With `=` instead of BETWEEN, the planner could walk the primary key, through the rows of all other destinations.
        let query = format!(
            "SELECT quota.name, selected.* FROM unnest($1, $2, $3) AS quota (name, rows, bytes) CROSS JOIN LATERAL (
                 SELECT array_agg(number::int8), array_agg(version),
                        coalesce(array_agg(number::int8) FILTER (WHERE lacks_id), '{{}}'), every(has_next IS NOT NULL)
                 FROM (
                     SELECT number, {version} AS version, {LACKS_ID} AS lacks_id,
                            sum(coalesce(size, 0)) OVER earlier AS bytes_so_far, lead(true) OVER earlier AS has_next
                     FROM {table} AS outbox
                     WHERE destination BETWEEN quota.name AND quota.name
                     WINDOW earlier AS (ORDER BY destination, number ROWS UNBOUNDED PRECEDING)
                     ORDER BY destination, number LIMIT quota.rows
                 ) AS first
                 WHERE bytes_so_far <= quota.bytes HAVING count(*) > 0
             ) AS selected",
            version = turn.row_version(),
            table = self.table,
        );
        let names: Vec<_> = quotas.iter().map(|quota| quota.destination).collect();
        let rows: Vec<_> = quotas.iter().map(|quota| quota.rows).collect();
        let bytes: Vec<_> = quotas.iter().map(|quota| quota.bytes).collect();
        let parameters: [(&(dyn ToSql + Sync), Type); 3] =
            [(&names, Type::TEXT_ARRAY), (&rows, Type::INT8_ARRAY), (&bytes, Type::INT8_ARRAY)];

        let mut selections = Vec::new();
        for row in in_time(self.client().query_typed(&query, &parameters)).await? {
            let numbers: Vec<Option<i64>> = row.try_get(1)?;
            let numbers: Vec<i64> =
                numbers.into_iter().collect::<Option<_>>().ok_or(Fault::NoNumber)?;
            let versions: Vec<String> = row.try_get(2)?;
            selections.push(Selection {
                destination: row.try_get(0)?,
                versions: numbers.into_iter().zip(versions).collect(),
                without_id: row.try_get(3)?,
                is_truncated: row.try_get(4)?,
            });
        }
        Ok(selections)
    }

    /// Gives a random id to each of these rows that has none, and is not busy.
    pub(crate) async fn assign_ids(&self, numbers: &[i64]) -> Result<(), Fault> {
        let statement = format!(
            "UPDATE {table} SET id = gen_random_uuid() WHERE {LACKS_ID} AND number = ANY(
                 ARRAY(SELECT number FROM {table} WHERE number = ANY($1) FOR UPDATE SKIP LOCKED)
             )",
            table = self.table,
        );
        in_time(self.client().execute_typed(&statement, &[(&numbers, Type::INT8_ARRAY)])).await?;
        Ok(())
    }

    /// Reads and locks rows, and passes each to `take` as it arrives.
    ///
    /// A row that another transaction is changing is left out. Waiting for it would hold up all destinations.
    pub(crate) async fn read(
        &self,
        turn: Turn,
        numbers: &[i64],
        mut take: impl FnMut(&Row) -> Result<(), tokio_postgres::Error>,
    ) -> Result<(), Fault> {
        let query = format!(
            "SELECT {version}, {columns}, {until_begun}::boolean FROM {table} WHERE number = ANY($1) FOR UPDATE SKIP LOCKED",
            version = turn.row_version(),
            columns = row::COLUMNS,
            until_begun = if turn.has_until_begun { "until_begun" } else { "NULL" },
            table = self.table,
        );
        let parameters: [(&(dyn ToSql + Sync), Type); 1] = [(&numbers, Type::INT8_ARRAY)];
        if !self.is_utf8 {
            *self.last_read.lock() = Some(numbers.into());
        }

        in_time(async {
            let mut rows = pin!(self.client().query_typed_raw(&query, parameters).await?);
            while let Some(row) = rows.try_next().await? {
                take(&row)?;
            }
            Ok(())
        })
        .await
    }

    /// Deletes rows that this transaction has locked, and undoes that. Returns the reason if they cannot all be deleted.
    pub(crate) async fn rehearse_deletion(&self, numbers: &[i64]) -> Result<Option<String>, Fault> {
        const UNDO: &str = "ROLLBACK TO rehearsal; RELEASE rehearsal";

        // Deferred triggers and foreign keys would otherwise fail only the commit.
        let rows = format!("FROM {} WHERE number = ANY({})", self.table, array_literal(numbers));
        let statements = format!(
            "SAVEPOINT rehearsal;
             DELETE {rows};
             SET CONSTRAINTS ALL IMMEDIATE;
             SELECT count(*) = 0 AS are_gone {rows};
             {UNDO}"
        );

        in_time(async {
            let error = match self.client().simple_query(&statements).await {
                Ok(answers) if has_deleted(&answers, numbers.len()) => return Ok(None),
                Ok(_) => return Ok(Some("a trigger or a rule keeps it".into())),
                Err(error) => error,
            };
            match error.as_db_error() {
                Some(refusal) if !is_transient(refusal) => {
                    self.client().batch_execute(UNDO).await?;
                    Ok(Some(all_of(refusal)))
                }
                _ => Err(error),
            }
        })
        .await
    }

    /// Deletes rows that this transaction has locked.
    pub(crate) async fn delete(&self, numbers: &[i64]) -> Result<(), Fault> {
        let statement = format!("DELETE FROM {} WHERE number = ANY($1)", self.table);
        let deleted =
            in_time(self.client().execute_typed(&statement, &[(&numbers, Type::INT8_ARRAY)]))
                .await?;

        // A trigger can decide otherwise than in the rehearsal.
        let pushed = numbers.len() as u64;
        if deleted < pushed {
            return Err(Fault::Undeleted { deleted, pushed });
        }
        Ok(())
    }

    /// Sets the errors of the rows with these numbers.
    pub(crate) async fn set_errors(&self, errors: &[(i64, String)]) -> Result<(), Fault> {
        // For a join with two arrays, the planner could scan the table once for each error.
        let statement = format!(
            "UPDATE {} SET error = (SELECT jsonb_object($1::text[], $2)) ->> number::text WHERE number = ANY($1)",
            self.table
        );
        let numbers: Vec<_> = errors.iter().map(|(number, _)| number).collect();
        let texts: Vec<_> = errors.iter().map(|(_, text)| self.storable(text)).collect();

        let parameters: [(&(dyn ToSql + Sync), Type); 2] =
            [(&numbers, Type::INT8_ARRAY), (&texts, Type::TEXT_ARRAY)];
        in_time(self.client().execute_typed(&statement, &parameters)).await?;
        Ok(())
    }

    /// Gives an error to the rows whose texts have failed the last statement with [`Fault::Encoding`], in a transaction of
    /// its own. Returns their number.
    pub(crate) async fn park_unreadable(&self) -> Result<u64, Fault> {
        let table = self.table;
        let (suspects, same_rows) = match self.last_read.lock().take() {
            Some(numbers) => {
                let texts = format!("concat_ws(' ', {})", row::COLUMNS);
                let numbers = array_literal(&numbers);
                let suspects = format!(
                    "SELECT number, {texts} AS texts FROM {table} WHERE number = ANY({numbers})"
                );
                (suspects, "number = suspect.number")
            }
            None => {
                let heads = self.with_heads("''");
                let suspects = format!("{heads} SELECT destination AS texts FROM dchan_heads");
                (suspects, "destination = suspect.texts")
            }
        };

        // Only a block can catch the error of a single row.
        let block = format!(
            "DECLARE
                 suspect record;
                 changed int8;
                 total int8 := 0;
             BEGIN
                 FOR suspect IN {suspects} LOOP
                     BEGIN
                         PERFORM convert_to(suspect.texts, 'UTF8');
                     EXCEPTION WHEN character_not_in_repertoire OR untranslatable_character THEN
                         UPDATE {table} SET error = 'a text of the row cannot be read: ' || SQLERRM WHERE number = ANY(
                             ARRAY(SELECT number FROM {table} WHERE {same_rows} AND error IS NULL LIMIT {MAX_CHANGED})
                         );
                         GET DIAGNOSTICS changed = ROW_COUNT;
                         total := total + changed;
                     END;
                 END LOOP;
                 PERFORM set_config('dchan.parked', total::text, true);
             END"
        );
        let statements = format!("ROLLBACK; {}; DO {}", self.begin_statements(), literal(&block));
        in_time(self.client().batch_execute(&statements)).await?;

        let query = "SELECT current_setting('dchan.parked')::int8";
        let parked: i64 = in_time(self.client().query_typed_one(query, &[])).await?.try_get(0)?;
        self.commit().await?;
        Ok(parked.unsigned_abs())
    }

    /// Returns whether another transaction waits for a lock that this one has.
    pub(crate) async fn is_awaited(&self) -> Result<bool, Fault> {
        let query = "SELECT EXISTS (
                         SELECT FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY(pg_blocking_pids(pid))
                     )";
        Ok(in_time(self.client().query_typed_one(query, &[])).await?.try_get(0)?)
    }

    pub(crate) async fn count_parked(&self) -> Result<Parked, Fault> {
        let failure = if self.is_utf8 {
            "left(error, 1000)"
        } else {
            "regexp_replace(left(error, 1000), '[^ -~]', '?', 'g')"
        };

        // The newest rows come first, so that no number of old errors hides an empty one.
        let query = format!(
            "SELECT count(*) FILTER (WHERE error <> ''),
                    (SELECT {failure} FROM {table} WHERE number = min(parked.number) FILTER (WHERE parked.error <> '') LIMIT 1),
                    count(*) FILTER (WHERE error = ''),
                    EXISTS (SELECT FROM {table} WHERE destination = '{BLANK_QUEUE}'),
                    count(*) FILTER (WHERE error IS NULL) > 0
                        OR EXISTS (SELECT FROM {table} WHERE destination = '' AND error IS NULL)
             FROM (
                 SELECT number, error FROM {table} WHERE destination IS NULL
                 ORDER BY destination DESC, number DESC LIMIT {MAX_COUNTED_ERRORS}
             ) AS parked",
            table = self.table,
        );

        let row = in_time(self.client().query_typed_one(&query, &[])).await?;
        Ok(Parked {
            failed: row.try_get::<_, i64>(0)?.unsigned_abs(),
            failure: row.try_get(1)?,
            blank_errors: row.try_get::<_, i64>(2)?.unsigned_abs(),
            has_blank_queue: row.try_get(3)?,
            has_stray_rows: row.try_get(4)?,
        })
    }

    /// Replaces an empty `error` or `queue` by null, because the table derives `destination` from them. Returns the number
    /// of changed rows.
    pub(crate) async fn clear_blanks(&self) -> Result<u64, Fault> {
        let oldest =
            format!("ORDER BY destination, number LIMIT {MAX_CHANGED} FOR UPDATE SKIP LOCKED");
        let statement = format!(
            "UPDATE {table} SET error = nullif(error, ''), queue = nullif(queue, '') WHERE number = ANY(
                 ARRAY(SELECT number FROM {table} WHERE destination IS NULL AND error = '' {oldest})
                 || ARRAY(SELECT number FROM {table} WHERE destination BETWEEN '{BLANK_QUEUE}' AND '{BLANK_QUEUE}' {oldest})
             )",
            table = self.table,
        );
        in_time(self.client().execute_typed(&statement, &[])).await
    }

    fn client(&self) -> &Client {
        &self.connection.client
    }

    /// Returns a text as the database can store it.
    fn storable(&self, text: &str) -> String {
        text.replace(|char: char| char == '\0' || !(self.is_utf8 || char.is_ascii()), "?")
    }

    /// Returns a clause that defines `dchan_heads` as the first row of each destination after an expression.
    fn with_heads(&self, after: &str) -> String {
        let columns =
            format!("SELECT destination, number, size, created_at FROM {} AS outbox", self.table);
        format!(
            "WITH RECURSIVE dchan_heads AS (
                 ({columns} WHERE destination > {after} ORDER BY destination, number LIMIT 1)
                 UNION ALL
                 SELECT next.* FROM dchan_heads AS last, LATERAL (
                     {columns} WHERE destination > last.destination ORDER BY destination, number LIMIT 1
                 ) AS next
             )"
        )
    }

    fn begin_statements(&self) -> String {
        // The table swings between empty and huge, so its statistics must not decide on the plans. With `row_security`
        // off, a policy that could hide rows is an error. All values of `synchronous_commit` but `off` wait for the disk.
        //
        // EXPLAIN takes the strongest lock that the relay needs on the table, which unlike LOCK works for any kind of table. It
        // keeps new triggers out, and fails if the relay may delete nothing at all. A relay that waited for it later, with a
        // weaker lock in its hand, could deadlock with a migration. Any later wait ends before the default `deadlock_timeout`.
        //
        // As the advisory lock has a statement of its own, the next one sees all that the last holder has deleted.
        format!(
            "BEGIN ISOLATION LEVEL READ COMMITTED;
             SET LOCAL idle_in_transaction_session_timeout = {timeout};
             SET LOCAL tcp_user_timeout = {timeout};
             SET LOCAL statement_timeout = '30s';
             SET LOCAL lock_timeout = '5s';
             SET LOCAL enable_seqscan = off;
             SET LOCAL enable_bitmapscan = off;
             SET LOCAL jit = off;
             SET LOCAL row_security = off;
             EXPLAIN (COSTS OFF) DELETE FROM {table};
             SET LOCAL lock_timeout = '500ms';
             SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') = 'off';
             SELECT pg_try_advisory_xact_lock({LOCK_CLASS}, {oid}::int4) AS has_lock",
            timeout = SILENCE_TIMEOUT.as_millis(),
            table = self.table,
            oid = self.oid,
        )
    }

    fn catalog_query(&self) -> String {
        // The bit 8 marks a trigger on DELETE. Foreign keys are triggers too, and partitions can have their own.
        format!(
            "SELECT relkind IN ('r', 'p') AS is_table,
                    relkind <> 'r' OR relhasrules OR relhassubclass OR EXISTS (
                        SELECT FROM pg_trigger WHERE tgrelid = {oid} AND (tgtype & 8 <> 0 OR tginitdeferred)
                    ) AS may_keep_rows,
                    EXISTS (SELECT FROM pg_attribute WHERE attrelid = {oid} AND attname = 'until_begun') AS has_until_begun
             FROM pg_class WHERE oid = {oid}",
            oid = self.oid,
        )
    }
}

impl Turn {
    fn new(answers: &[SimpleQueryMessage]) -> Self {
        Self {
            has_lock: is_true(answers, "has_lock"),
            may_keep_rows: is_true(answers, "may_keep_rows"),
            is_table: is_true(answers, "is_table"),
            has_until_begun: is_true(answers, "has_until_begun"),
        }
    }

    /// Returns an expression that changes with a row. Only a table names the transaction that has written it.
    fn row_version(self) -> &'static str {
        if self.is_table {
            "xmin::text"
        } else {
            "concat(id, size, destination)"
        }
    }
}

/// Returns whether one of several statements has returned true in a column of this name.
fn is_true(answers: &[SimpleQueryMessage], column: &str) -> bool {
    answers.iter().any(|answer| match answer {
        SimpleQueryMessage::Row(row) => matches!(row.try_get(column), Ok(Some("t"))),
        _ => false,
    })
}

/// Returns whether the rows of a rehearsal are gone, and were counted as [`Database::delete`] expects. A rule can do either alone.
fn has_deleted(answers: &[SimpleQueryMessage], rows: usize) -> bool {
    let [_savepoint, SimpleQueryMessage::CommandComplete(deleted), ..] = answers else {
        return false;
    };
    *deleted >= rows as u64 && is_true(answers, "are_gone")
}

fn array_literal(numbers: &[i64]) -> String {
    let numbers: Vec<_> = numbers.iter().map(i64::to_string).collect();
    format!("'{{{}}}'::int8[]", numbers.join(","))
}

async fn in_time<T>(
    request: impl Future<Output = Result<T, tokio_postgres::Error>>,
) -> Result<T, Fault> {
    match timeout(ANSWER_TIMEOUT, request).await {
        Ok(result) => Ok(result?),
        Err(_) => Err(Fault::Silent(ANSWER_TIMEOUT)),
    }
}
