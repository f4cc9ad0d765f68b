//! The modules of a crate, and what they import from each other.

use std::{collections::BTreeMap, fs, path::Path};

use super::tokens::{Token, tokens};

/// The modules of a crate, by their paths: `outer/inner`. The crate's root is the empty one.
#[derive(Debug, Default)]
pub(crate) struct CrateSource(BTreeMap<String, Module>);

#[derive(Debug, Default)]
struct Module {
    file: String,
    children: Vec<String>,
    /// What `use` brings in, by the name that it has there.
    names: BTreeMap<String, Vec<String>>,
    uses: Vec<Use>,
}

/// A path that stands in the code.
#[derive(Clone, Debug)]
struct Use {
    path: Vec<String>,
    line: usize,
    /// It is a `pub use`.
    is_public: bool,
}

/// An import from another module of the crate.
#[derive(Debug)]
pub(crate) struct Import {
    pub(crate) file: String,
    pub(crate) line: usize,
    /// As it stands there.
    pub(crate) path: String,
    pub(crate) from: String,
    /// The module that defines what is imported, wherever it was exported again.
    pub(crate) to: String,
}

impl CrateSource {
    /// Reads the modules from `lib.rs` on.
    pub(crate) fn read(src: &Path) -> Self {
        let mut source = Self::default();
        source.add(&|file| fs::read_to_string(src.join(file)).ok(), "lib.rs", "");
        source
    }

    /// The same from texts, by file.
    pub(crate) fn of(files: &[(&str, &str)]) -> Self {
        let text = |name: &str| {
            files.iter().find(|(file, _)| *file == name).map(|(_, text)| text.to_string())
        };
        let mut source = Self::default();
        source.add(&text, "lib.rs", "");
        source
    }

    fn add(&mut self, text: &dyn Fn(&str) -> Option<String>, file: &str, path: &str) {
        let code = text(file).unwrap_or_else(|| panic!("{file} is missing"));
        let module = Module::parse(file, &tokens(&code));
        for child in module.children.clone() {
            let child = join(path, &child);
            let files = [format!("{child}.rs"), format!("{child}/mod.rs")];
            let file = files.iter().find(|file| text(file).is_some());
            self.add(text, file.unwrap_or_else(|| panic!("no file of module {child}")), &child);
        }
        self.0.insert(path.into(), module);
    }

    /// All imports from one module to another. That a module exports what its own children define is none.
    pub(crate) fn imports(&self) -> Vec<Import> {
        let mut imports = Vec::new();
        for (from, module) in &self.0 {
            for Use { path, line, is_public } in &module.uses {
                let Some(to) = self.defining(from, path, 0) else {
                    continue;
                };
                let is_child = from.is_empty() || to.starts_with(&format!("{from}/"));
                if to != *from && !(*is_public && is_child) {
                    let (file, path) = (module.file.clone(), path.join("::"));
                    imports.push(Import { file, line: *line, path, from: from.clone(), to });
                }
            }
        }
        imports
    }

    /// The module that defines what `path` means in module `from`. `None` if that is another crate.
    fn defining(&self, from: &str, path: &[String], depth: usize) -> Option<String> {
        assert!(depth < 20, "{path:?} in {from} leads in a circle");
        let (mut at, mut rest) = (from.to_owned(), path);
        match rest.first()?.as_str() {
            "crate" => (at, rest) = (String::new(), &rest[1..]),
            "self" | "super" => {}
            child if self.0[from].children.iter().any(|known| known == child) => {}
            _ => return None,
        }
        while let Some((name, behind)) = rest.split_first() {
            let module = &self.0[&at];
            match name.as_str() {
                "self" => {}
                "super" => {
                    at = at.rsplit_once('/').map_or(String::new(), |(outer, _)| outer.into())
                }
                _ if module.children.contains(name) => at = join(&at, name),
                _ => {
                    let imported = module.names.get(name).filter(|imported| imported[..] != *path);
                    let found = imported.and_then(|path| self.defining(&at, path, depth + 1));
                    return Some(found.unwrap_or(at));
                }
            }
            rest = behind;
        }
        Some(at)
    }
}

fn join(outer: &str, inner: &str) -> String {
    if outer.is_empty() {
        inner.into()
    } else {
        format!("{outer}/{inner}")
    }
}

impl Module {
    fn parse(file: &str, tokens: &[Token<'_>]) -> Self {
        let mut module = Self { file: file.into(), ..Self::default() };
        let text = |at: usize| tokens.get(at).map_or("", |token| token.text);
        let mut at = 0;
        while at < tokens.len() {
            let before = if at > 0 { text(at - 1) } else { "" };
            match text(at) {
                "mod" if text(at + 2) == ";" => module.children.push(text(at + 1).into()),
                "use" if text(at + 1) != "<" => {
                    let is_public = before == "pub" || before == ")";
                    let mut end = at + 1;
                    module.add_tree(tokens, &mut end, &[], is_public);
                    at = end;
                }
                // `pub(in crate::…)` imports nothing.
                "crate" | "super" | "self"
                    if text(at + 1) == ":" && before != "in" && before != ":" =>
                {
                    let (path, end) = path(tokens, at);
                    module.uses.push(Use { path, line: tokens[at].line, is_public: false });
                    at = end;
                }
                _ => {}
            }
            at += 1;
        }
        module
    }

    /// Reads one branch of what stands behind `use`, up to the sign that ends it.
    fn add_tree(
        &mut self,
        tokens: &[Token<'_>],
        at: &mut usize,
        outer: &[String],
        is_public: bool,
    ) {
        let line = tokens[*at].line;
        let (inner, end) = path(tokens, *at);
        *at = end;
        let mut full = [outer, &inner[..]].concat();
        if tokens[*at].text == "{" {
            while tokens[*at].text != "}" {
                *at += 1;
                if tokens[*at].text != "}" {
                    self.add_tree(tokens, at, &full, is_public);
                }
            }
            *at += 1;
            return;
        }
        if full.len() > 1 && full.last().is_some_and(|last| last == "self") {
            full.pop();
        }
        let mut name = full.last().cloned().unwrap_or_default();
        if tokens[*at].text == "as" {
            name = tokens[*at + 1].text.into();
            *at += 2;
        }
        self.names.insert(name, full.clone());
        self.uses.push(Use { path: full, line, is_public });
    }
}

/// The words of a path, and where it ends.
fn path(tokens: &[Token<'_>], mut at: usize) -> (Vec<String>, usize) {
    let mut path = Vec::new();
    while let Some(token) = tokens.get(at) {
        match token.text {
            ":" => {}
            text if text.starts_with(|c: char| c.is_alphabetic() || c == '_' || c == '*')
                && (path.is_empty() || tokens[at - 1].text == ":") =>
            {
                path.push(text.into());
            }
            _ => break,
        }
        at += 1;
    }
    (path, at)
}
