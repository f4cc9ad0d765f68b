use std::fs;

use super::*;

#[test]
fn a_restarted_node_has_the_same_id_and_a_higher_incarnation() {
    let dir = tempfile::tempdir().unwrap();
    let first = DataDir::open(dir.path()).unwrap();
    let (id, one) = (first.node_id(), first.incarnation());
    let two = first.raise().unwrap();
    drop(first);
    let again = DataDir::open(dir.path()).unwrap();
    assert_eq!(again.node_id(), id);
    assert!(one < two && two < again.incarnation());
}

#[test]
#[cfg_attr(windows, ignore = "Windows lets nobody else read a locked file")]
fn a_directory_in_use_is_refused_and_the_error_names_the_process() {
    let dir = tempfile::tempdir().unwrap();
    let _in_use = DataDir::open(dir.path()).unwrap();
    let error = DataDir::open(dir.path()).unwrap_err();
    let DataDirError::InUse { path, holder } = &error else {
        panic!("{error}")
    };
    assert_eq!(path, dir.path());
    assert_eq!(*holder, std::process::id().to_string());
}

#[test]
fn a_newer_format_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("format"), "2").unwrap();
    let error = DataDir::open(dir.path()).unwrap_err();
    assert!(matches!(error, DataDirError::Newer { found: 2, known: 1, .. }), "{error}");
}

#[test]
fn a_damaged_or_missing_identity_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    drop(DataDir::open(dir.path()).unwrap());
    fs::write(dir.path().join("identity"), "garbage").unwrap();
    let error = DataDir::open(dir.path()).unwrap_err();
    assert!(matches!(error, DataDirError::Damaged { .. }), "{error}");
    fs::remove_file(dir.path().join("identity")).unwrap();
    fs::write(dir.path().join(files::LOG), "").unwrap();
    let error = DataDir::open(dir.path()).unwrap_err();
    assert!(matches!(error, DataDirError::Damaged { .. }), "{error}");
}

#[test]
fn a_copied_directory_has_the_same_id() {
    let (dir, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let original = DataDir::open(dir.path()).unwrap();
    for file in ["format", "identity", files::WATERMARK] {
        fs::copy(dir.path().join(file), copy.path().join(file)).unwrap();
    }
    let copied = DataDir::open(copy.path()).unwrap();
    assert_eq!(copied.node_id(), original.node_id());
    assert!(copied.incarnation() > original.incarnation());
}

#[test]
fn a_temporary_directory_is_removed() {
    let dir = DataDir::temporary().unwrap();
    let path = dir.path().to_owned();
    assert!(path.exists());
    drop(dir);
    assert!(!path.exists());
}

#[test]
fn a_changed_or_truncated_identity_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    drop(DataDir::open(dir.path()).unwrap());
    let path = dir.path().join("identity");
    let intact = fs::read(&path).unwrap();
    for bit in 0..intact.len() * 8 {
        let mut flipped = intact.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        fs::write(&path, &flipped).unwrap();
        let error = DataDir::open(dir.path()).unwrap_err();
        assert!(matches!(error, DataDirError::Damaged { .. }), "bit {bit}: {error}");
    }
    for len in 0..intact.len() {
        fs::write(&path, &intact[..len]).unwrap();
        assert!(DataDir::open(dir.path()).is_err(), "cut off at {len}");
    }
}

#[test]
fn a_directory_without_its_format_or_watermark_is_not_taken_for_a_new_one() {
    for file in ["format", files::WATERMARK] {
        let dir = tempfile::tempdir().unwrap();
        drop(DataDir::open(dir.path()).unwrap());
        fs::remove_file(dir.path().join(file)).unwrap();
        let error = DataDir::open(dir.path()).unwrap_err().to_string();
        assert!(error.contains(file) && error.contains("it is missing"), "{error}");
        assert!(error.contains("start the node with an empty one"), "{error}");
    }
}

/// A user may restore one of two lost files, and then the other.
#[test]
fn a_refused_start_leaves_the_log_as_it_is() {
    let dir = tempfile::tempdir().unwrap();
    drop(DataDir::open(dir.path()).unwrap());
    fs::write(dir.path().join(files::LOG), "the log").unwrap();
    let identity = dir.path().join(files::IDENTITY);
    let kept = fs::read(&identity).unwrap();
    fs::remove_file(&identity).unwrap();
    fs::remove_file(dir.path().join(files::WATERMARK)).unwrap();
    let error = DataDir::open(dir.path()).unwrap_err().to_string();
    assert!(error.contains("it is missing, though there is a log"), "{error}");
    fs::write(&identity, kept).unwrap();
    let error = DataDir::open(dir.path()).unwrap_err().to_string();
    assert!(error.contains(files::WATERMARK) && error.contains("it is missing"), "{error}");
}

#[test]
fn an_incomplete_new_directory_is_a_new_one() {
    for kept in [&["format"][..], &["format", files::WATERMARK]] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("deep/below");
        drop(DataDir::open(&path).unwrap());
        for entry in fs::read_dir(&path).unwrap() {
            let entry = entry.unwrap();
            if !kept.contains(&entry.file_name().to_str().unwrap()) {
                fs::remove_file(entry.path()).unwrap();
            }
        }
        assert_eq!(DataDir::open(&path).unwrap().incarnation(), Incarnation(1));
    }
}

#[test]
fn a_newer_format_is_named_even_if_other_files_differ() {
    let dir = tempfile::tempdir().unwrap();
    drop(DataDir::open(dir.path()).unwrap());
    fs::write(dir.path().join("format"), "2").unwrap();
    fs::write(dir.path().join("identity"), "of another kind").unwrap();
    fs::remove_file(dir.path().join(files::WATERMARK)).unwrap();
    let error = DataDir::open(dir.path()).unwrap_err();
    assert!(matches!(error, DataDirError::Newer { found: 2, known: 1, .. }), "{error}");
    fs::write(dir.path().join("format"), "0").unwrap();
    let error = DataDir::open(dir.path()).unwrap_err();
    assert!(matches!(error, DataDirError::Damaged { .. }), "{error}");
}
