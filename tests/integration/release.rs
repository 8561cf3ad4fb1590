//! The parts of a release: crates, the npm package, and binaries that install.sh fetches.

use std::env::consts::{ARCH, OS};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use cargo_metadata::{DependencyKind, Metadata, MetadataCommand};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace").to_owned()
}

fn metadata() -> Metadata {
    let mut command = MetadataCommand::new();
    command.manifest_path(root().join("Cargo.toml")).no_deps().exec().expect("the workspace")
}

#[test]
fn each_published_crate_has_its_readme_and_licences_and_no_tests() {
    let metadata = metadata();
    let published: Vec<_> =
        metadata.packages.iter().filter(|package| package.publish.is_none()).collect();
    assert!(published.len() >= 6, "there are crates to look at");
    for package in published {
        let name = package.name.as_str();
        assert!(package.repository.is_some() && !package.keywords.is_empty(), "{name}");
        let output = Command::new(env!("CARGO"))
            .args(["package", "--list", "--locked", "--allow-dirty", "--package", name])
            .current_dir(root())
            .output()
            .expect("cargo");
        assert!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
        let files = String::from_utf8(output.stdout).expect("text");
        for needed in ["README.md", "LICENSE-MIT", "LICENSE-APACHE"] {
            assert!(files.lines().any(|file| file == needed), "{name} has no {needed}");
        }
        let folders = files.lines().filter_map(|file| Some(file.split_once('/')?.0));
        let odd: Vec<_> = folders.filter(|folder| !["src", "examples"].contains(folder)).collect();
        assert!(odd.is_empty(), "{name} has {odd:?}");
    }
}

/// The crates use each other's hidden items, which any release may change.
#[test]
fn published_crates_require_each_other_exactly() {
    let metadata = metadata();
    let mut checked = 0;
    for package in metadata.packages.iter().filter(|package| package.publish.is_none()) {
        let ours = package.dependencies.iter().filter(|it| it.path.is_some());
        for dependency in ours.filter(|it| it.kind != DependencyKind::Development) {
            let (name, required) = (&dependency.name, dependency.req.to_string());
            assert_eq!(required, format!("={}", package.version), "{} on {name}", package.name);
            checked += 1;
        }
    }
    assert!(checked >= 6, "there are requirements to look at");
}

/// `Cargo.toml` is the source of truth.
#[test]
fn copies_of_the_version_and_the_address_are_up_to_date() {
    let metadata = metadata();
    let package = metadata.packages.iter().find(|package| package.name == "redlatch");
    let package = package.expect("the crate redlatch");
    let address = package.repository.as_ref().expect("its repository");

    let npm = fs::read(root().join("crates/redlatch-wasm/npm/package.json")).expect("a manifest");
    let npm: serde_json::Value = serde_json::from_slice(&npm).expect("JSON");
    assert_eq!(npm["version"], package.version.to_string());
    assert_eq!(npm["repository"]["url"], format!("git+{address}.git"), "run `just test-npm`");
}

/// A release on disk, with a shell script as its program.
struct Release {
    folder: tempfile::TempDir,
    archive: String,
}

impl Release {
    fn new() -> Self {
        let system = if OS == "macos" { "macos" } else { "linux" };
        let machine = if ARCH == "aarch64" { "arm64" } else { "amd64" };
        let folder = tempfile::tempdir().expect("a folder");
        let release = Self { folder, archive: format!("redlatch-{system}-{machine}.tar.gz") };
        release.pack("1");
        let sum = release.sh("sha256sum \"$ARCHIVE\" || shasum -a 256 \"$ARCHIVE\"").stdout;
        fs::write(release.path(&format!("{}.sha256", release.archive)), sum).expect("a checksum");
        release
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn pack(&self, version: &str) {
        fs::write(self.path("redlatch"), format!("echo version {version}\n")).expect("a program");
        let packed = self.sh("chmod +x redlatch && tar -czf \"$ARCHIVE\" --owner 1001 redlatch");
        assert!(packed.status.success(), "{packed:?}");
    }

    fn install(&self) -> Output {
        self.sh(&format!("sh '{}'", root().join("scripts/install.sh").display()))
    }

    fn sh(&self, command: &str) -> Output {
        Command::new("sh")
            .args(["-c", command])
            .env("ARCHIVE", &self.archive)
            .env("REDLATCH_DOWNLOAD_URL", format!("file://{}", self.folder.path().display()))
            .env("REDLATCH_INSTALL_DIR", self.path("bin"))
            .current_dir(&self.folder)
            .output()
            .expect("a shell")
    }
}

#[test]
fn install_sh_installs_only_what_has_the_right_checksum() {
    let release = Release::new();
    let installed = release.install();
    assert!(installed.status.success(), "{installed:?}");
    assert_eq!(release.sh("bin/redlatch").stdout, b"version 1\n");

    // When run as root, tar would restore the owner that the archive records.
    assert!(release.sh("test -O bin/redlatch").status.success());

    release.pack("2");
    let rejected = release.install();
    let stderr = String::from_utf8_lossy(&rejected.stderr);
    assert!(!rejected.status.success() && stderr.contains("checksum"), "{rejected:?}");
    assert_eq!(release.sh("bin/redlatch").stdout, b"version 1\n");
}
