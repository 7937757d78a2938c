use std::{collections::BTreeSet, os::unix::fs::symlink};

use tempfile::TempDir;

use super::{
    record::{Content, RECORD_FILE, Record},
    *,
};

/// Files are written as words of the form `PATH=TEXT`.
fn write(dir: &Path, files: &str) {
    for (path, text) in files.split_whitespace().map(|file| file.split_once('=').unwrap()) {
        fs::create_dir_all(dir.join(path).parent().unwrap()).unwrap();
        fs::write(dir.join(path), text).unwrap();
    }
}

struct Volume(TempDir);

impl Volume {
    fn with_image(files: &str) -> Self {
        let volume = Self(tempfile::tempdir().unwrap());
        assert_eq!(volume.start(files), "");
        volume
    }

    fn path(&self, inside: &str) -> PathBuf {
        self.0.path().join(inside)
    }

    fn write(&self, files: &str) {
        write(self.0.path(), files);
    }

    /// Returns the conflicts.
    fn start(&self, files: &str) -> String {
        let conflicts = self.try_start(files).unwrap();
        conflicts.iter().map(|path| path.to_str().unwrap()).collect::<Vec<_>>().join(" ")
    }

    fn try_start(&self, files: &str) -> std::io::Result<Vec<PathBuf>> {
        self.merge(files, &[""], Changes::All)
    }

    fn merge(&self, files: &str, kept_dirs: &[&str], changes: Changes) -> std::io::Result<Vec<PathBuf>> {
        let kept_dirs: Vec<_> = kept_dirs.iter().map(Path::new).collect();
        let image = tempfile::tempdir().unwrap();
        write(image.path(), files);
        let shipped = ShippedFiles::list(image.path(), &kept_dirs, &[Path::new("mounted")]).unwrap();
        let metadata = image.path().metadata().unwrap();
        update::run(&shipped, self.0.path(), (metadata.uid(), metadata.gid()), changes)
    }

    fn files(&self) -> String {
        let listed = ShippedFiles::list(self.0.path(), &[Path::new("")], &[]).unwrap().entries;
        let files = listed.iter().filter(|(_, content)| matches!(content, Content::File { .. }));
        let word = |path: &Path| {
            format!("{}={}", path.display(), fs::read_to_string(self.0.path().join(path)).unwrap())
        };
        files.map(|(path, _)| word(path)).collect::<Vec<_>>().join(" ")
    }
}

#[test]
fn the_code_follows_the_image_and_the_data_stays() {
    let first = "db.json=[] lib/old.js=1 main.js=1 mounted/a=1 node_modules/a.js=1 posts/hello=1";
    let volume = Volume::with_image(first);
    assert_eq!(volume.files(), "db.json=[] lib/old.js=1 main.js=1 posts/hello=1");
    assert!(volume.path("node_modules").is_dir());

    volume.write("db.json=[1] new.db=rows");
    fs::remove_file(volume.path("posts/hello")).unwrap();
    assert_eq!(volume.start("db.json=[] main.js=2 posts/hello=1 src/new.js=2"), "");
    assert_eq!(volume.files(), "db.json=[1] main.js=2 new.db=rows src/new.js=2");
    assert!(!volume.path("lib").exists());

    assert_eq!(volume.start("main.js=1"), "");
    assert_eq!(volume.files(), "db.json=[1] main.js=1 new.db=rows");
}

#[test]
fn a_directory_for_data_gets_its_files_and_keeps_all_that_it_had() {
    let volume = Volume(tempfile::tempdir().unwrap());
    volume.write("var/data/own.js=own var/data/same=1");
    let start = |files: &str, changes| volume.merge(files, &["var/data"], changes).unwrap();
    let conflicts = start("main.js=1 var/a=1 var/data/a=1 var/data/own.js=1 var/data/same=1", Changes::All);
    assert_eq!(conflicts, [Path::new("var/data/own.js")]);
    assert_eq!(volume.files(), "var/data/a=1 var/data/own.js=own var/data/same=1");

    start("var/data/a=2 var/data/b=2", Changes::Additions);
    assert_eq!(volume.files(), "var/data/a=1 var/data/b=2 var/data/own.js=own var/data/same=1");
    volume.merge("main.js=2 var/data/a=2", &["var/data", ""], Changes::All).unwrap();
    assert_eq!(volume.files(), "main.js=2 var/data/a=2 var/data/own.js=own var/data/same=1");
}

#[test]
fn a_mounted_directory_stays_when_the_image_drops_it() {
    let volume = Volume::with_image("data/a=1 main.js=1");
    volume.merge("main.js=1", &["data", ""], Changes::All).unwrap();
    assert_eq!(volume.files(), "main.js=1");
    assert!(volume.path("data").is_dir());
}

#[test]
fn a_file_that_both_have_changed_stays_until_it_is_deleted() {
    let volume = Volume::with_image("a=1");
    volume.write("a=own b=own");
    for _ in 0..2 {
        assert_eq!(volume.start("a=2 b=2"), "a b");
        assert_eq!(volume.files(), "a=own b=own");
    }
    fs::remove_file(volume.path("a")).unwrap();
    assert_eq!(volume.start("a=2 b=2"), "b");
    assert_eq!(volume.files(), "a=2 b=own");
}

#[test]
fn data_stays_the_program_s_after_an_image_had_a_copy_of_it() {
    for last in ["orders=seed main.js=1", "main.js=1"] {
        let volume = Volume::with_image("orders=seed main.js=1");
        volume.write("orders=rows users=rows");
        assert_eq!(volume.start("orders=rows users=rows main.js=2"), "");
        assert_eq!(volume.start(last), "");
        assert_eq!(volume.files(), "main.js=1 orders=rows users=rows");
    }
}

#[test]
fn changed_code_stops_a_version_that_changes_it_too_and_is_named_if_that_drops_it() {
    let volume = Volume::with_image("lib.js=1 main.js=1");
    volume.write("lib.js=own");
    let error = volume.try_start("lib.js=2 main.js=2").unwrap_err().to_string();
    assert!(error.contains("both changed lib.js"), "{error}");
    assert_eq!(volume.files(), "lib.js=own main.js=1");
    assert_eq!(volume.start("lib/index.js=2 main.js=2"), "lib.js");
}

#[test]
fn a_database_is_never_paired_with_another_s_journal() {
    for (first, written, second, expected) in [
        ("a.db=1", "a.db-wal=rows", "a.db=2", "a.db=1 a.db-wal=rows"),
        ("a.db=1", "a.db-wal=rows", "", "a.db=1 a.db-wal=rows"),
        ("a.db=1", "a.db-wal=", "a.db=2", "a.db=2 a.db-wal="),
        ("a.db=1", "a.db=rows", "a.db=1 a.db-wal=2", "a.db=rows"),
        ("", "a.db=rows", "a.db-journal=2", "a.db=rows"),
        ("a.db=1 a.db-wal=1", "", "a.db=2", "a.db=2"),
    ] {
        let volume = Volume::with_image(first);
        volume.write(written);
        volume.start(second);
        assert_eq!(volume.files(), expected, "{first}, {written}, {second}");
    }
}

#[test]
fn files_and_directories_replace_each_other() {
    let volume = Volume::with_image("a=1 b/c=1");
    assert_eq!(volume.start("a/d/e=2 b=2"), "");
    assert_eq!(volume.files(), "a/d/e=2 b=2");
}

#[test]
fn an_interrupted_update_is_undone_by_the_earlier_image() {
    let volume = Volume::with_image("a=1 b=1");
    let before = Record::read(volume.0.path()).unwrap();
    volume.start("a=2 b=2 c=2");
    let mut record = Record::read(volume.0.path()).unwrap();
    for path in ["a", "b", "c"].map(Path::new) {
        let all = record.contents(path).into_iter().chain(before.contents(path)).chain([Content::Absent]);
        record.set(path, all.collect::<BTreeSet<_>>());
    }
    record.write(volume.0.path(), &volume.path("draft")).unwrap();
    fs::remove_file(volume.path("b")).unwrap();
    volume.write(".naru-drafts/0=2");
    assert_eq!(volume.start("a=1 b=1"), "");
    assert_eq!(volume.files(), "a=1 b=1");
}

#[test]
fn neither_links_nor_the_record_lead_out_of_the_volume() {
    let outside = Volume::with_image("a=1");
    let volume = Volume::with_image("dir/a=1 file=1");
    fs::remove_dir_all(volume.path("dir")).unwrap();
    fs::remove_file(volume.path("file")).unwrap();
    symlink(outside.0.path(), volume.path("dir")).unwrap();
    symlink(outside.path("a"), volume.path("file")).unwrap();
    assert_eq!(volume.start("dir/a=2 dir/b=2 file=2"), "dir/a dir/b file");
    assert_eq!(volume.start(""), "");

    let content = Record::read(outside.0.path()).unwrap().contents(Path::new("a"));
    for path in [outside.path("a"), Path::new("..").join(outside.0.path().file_name().unwrap()).join("a")] {
        let mut record = Record::default();
        record.set(&path, content.clone());
        record.write(volume.0.path(), &volume.path("draft")).unwrap();
        assert!(volume.try_start("").is_err());
    }
    volume.write(&format!("{RECORD_FILE}=text"));
    assert!(volume.try_start("").unwrap_err().to_string().contains("is damaged"));
    assert_eq!(outside.files(), "a=1");
}
