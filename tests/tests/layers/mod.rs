//! Imports go one way: each module of a library uses modules of its own layer and of those below.
//!
//! The layers are in the tables of ARCHITECTURE.md. A crate is checked as soon as it has one there.

mod crate_source;
mod table;
mod tokens;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use crate_source::{CrateSource, Import};
use table::{Layers, tables};

#[test]
fn modules_import_from_lower_layers_only() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace");
    let page = fs::read_to_string(root.join("ARCHITECTURE.md")).expect("ARCHITECTURE.md");
    let tables = tables(&page);
    assert!(tables.iter().any(|(name, _)| name == "dchan-core"), "no table of layers was found");
    let mut wrong = Vec::new();
    for (name, layers) in &tables {
        let source = CrateSource::read(&root.join(name).join("src"));
        wrong.extend(check(layers, &source).into_iter().map(|what| format!("{name}/src/{what}")));
    }
    assert!(wrong.is_empty(), "against the layers of ARCHITECTURE.md:\n{}", wrong.join("\n"));
}

/// The imports that go up, that close a circle within a layer, or that belong to a module without a layer.
fn check(layers: &Layers, source: &CrateSource) -> Vec<String> {
    let mut wrong = Vec::new();
    let mut beside: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    let mut imports_beside = Vec::new();
    for import in source.imports() {
        let Import { file, line, path, from, to } = &import;
        let Some((from, to)) = layers.module(from).zip(layers.module(to)) else {
            wrong.push(format!("{file}:{line}: `{from}` or `{to}` is in no layer"));
            continue;
        };
        if to.layer > from.layer {
            wrong.push(format!(
                "{file}:{line}: `{}` (layer {}) imports `{path}` from `{}` (layer {})",
                from.name, from.layer, to.name, to.layer
            ));
        } else if to.layer == from.layer && to.name != from.name {
            beside.entry(&from.name).or_default().insert(&to.name);
            imports_beside.push((
                from,
                to,
                format!("{file}:{line}: `{}` imports `{path}`", from.name),
            ));
        }
    }
    for (from, to, import) in imports_beside {
        if reaches(&beside, &to.name, &from.name) {
            wrong.push(format!("{import}, and `{}` imports from it, too", to.name));
        }
    }
    wrong
}

/// Whether `from` imports from `to`, directly or through others of its layer.
fn reaches(beside: &BTreeMap<&str, BTreeSet<&str>>, from: &str, to: &str) -> bool {
    let (mut seen, mut open) = (BTreeSet::new(), vec![from]);
    while let Some(next) = open.pop() {
        if next == to {
            return true;
        }
        if seen.insert(next) {
            open.extend(beside.get(next).into_iter().flatten());
        }
    }
    false
}

#[test]
fn an_import_that_goes_up_is_found_however_it_is_written() {
    let page =
        "## Layers\n### `x`\n| modules |\n|---|\n| `low`, `side` |\n| `mid/{a,b}` |\n| `top` |\n";
    let layers = &tables(page)[0].1;
    let files = [
        ("lib.rs", "mod low; mod mid; mod side; mod top; pub use top::Top;"),
        ("low.rs", "use crate::{mid::{A as Other}, Top};\nfn f() -> crate::side::Side {}"),
        (
            "side.rs",
            "// use crate::top::Top;\nuse super::low::Low; const S: &str = \"crate::top\";",
        ),
        (
            "mid/mod.rs",
            "mod a; mod b; pub(crate) use a::A;\n#[cfg(test)]\nmod tests { use crate::top; }",
        ),
        ("mid/a.rs", "use super::b::B; use crate::low::Low;"),
        ("mid/b.rs", "pub(in crate::mid) struct B;"),
        ("top.rs", "use crate::{low::Low, mid::A};"),
    ];
    let found = check(layers, &CrateSource::of(&files));
    let expected = [
        "low.rs:1: `low` (layer 1) imports `crate::mid::A` from `mid/a` (layer 2)",
        "low.rs:1: `low` (layer 1) imports `crate::Top` from `top` (layer 3)",
        "low.rs:2: `low` imports `crate::side::Side`, and `side` imports from it, too",
        "side.rs:2: `side` imports `super::low::Low`, and `low` imports from it, too",
    ];
    assert_eq!(found, expected);
}
