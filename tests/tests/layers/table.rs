//! The tables of layers in ARCHITECTURE.md.

/// The layers of one crate, lowest first.
#[derive(Debug, Default)]
pub(crate) struct Layers(Vec<Module>);

/// A module that has a place in the table. What lies in it belongs to it, unless it has a place of its own.
#[derive(Debug)]
pub(crate) struct Module {
    /// `outer/inner`.
    pub(crate) name: String,
    /// From 1 on.
    pub(crate) layer: usize,
}

impl Layers {
    /// The module of the table that `path` belongs to.
    pub(crate) fn module(&self, path: &str) -> Option<&Module> {
        let holds = |module: &&Module| {
            path.strip_prefix(&*module.name)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        self.0.iter().filter(holds).max_by_key(|module| module.name.len())
    }
}

/// Each crate that has a table below `## Layers`, under a heading with its name.
pub(crate) fn tables(page: &str) -> Vec<(String, Layers)> {
    let mut tables: Vec<(String, Layers)> = Vec::new();
    let mut row = 0;
    let section = page.lines().skip_while(|line| *line != "## Layers").skip(1);
    for line in section.take_while(|line| !line.starts_with("## ")) {
        if let Some(name) = line.strip_prefix("### ") {
            tables.push((name.trim_matches('`').into(), Layers::default()));
            row = 0;
        } else if let (Some(cells), Some((_, layers))) = (line.strip_prefix('|'), tables.last_mut())
        {
            row += 1;
            // The first two rows are the head of the table.
            let names = cells.split('|').next().unwrap_or_default().split('`').skip(1).step_by(2);
            layers
                .0
                .extend(names.flat_map(expand).map(|name| Module { name, layer: row - 2 }));
        }
    }
    tables
}

/// `a/{b,c}` stands for `a/b` and `a/c`.
fn expand(name: &str) -> Vec<String> {
    match name.trim_end_matches('}').split_once('{') {
        Some((outer, inner)) => {
            inner.split(',').map(|inner| format!("{outer}{}", inner.trim())).collect()
        }
        None => vec![name.into()],
    }
}
