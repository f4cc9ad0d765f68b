//! The name and the definition of an outbox's table.

/// PostgreSQL would cut a longer name, in bytes.
const MAX_NAME_LEN: usize = 63;

pub(crate) struct Table {
    /// As the user has given it.
    pub(crate) name: String,
    /// As it stands in statements.
    pub(crate) quoted: String,
}

impl Table {
    /// Parses `TABLE` or `SCHEMA.TABLE`. Any further dot belongs to the table's name.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let quoted = match name.split_once('.') {
            Some((schema, table)) => format!("{}.{}", quote(schema)?, quote(table)?),
            None => quote(name)?,
        };
        Some(Self { name: name.into(), quoted })
    }

    /// Returns an expression for the table's oid, for requests with several statements, which can have no parameters.
    pub(crate) fn oid(&self) -> String {
        format!("{}::regclass::oid", literal(&self.quoted))
    }

    pub(crate) fn has_schema(&self) -> bool {
        self.name.contains('.')
    }

    pub(crate) fn schema(&self) -> String {
        include_str!("schema.sql").replace("{table}", &self.quoted)
    }
}

/// Returns a text as a constant of SQL.
pub(crate) fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}

fn quote(name: &str) -> Option<String> {
    if name.is_empty() || name.len() > MAX_NAME_LEN || name.contains('\0') {
        return None;
    }
    Some(format!("\"{}\"", name.replace('"', "\"\"")))
}
