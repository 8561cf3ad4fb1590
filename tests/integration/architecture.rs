//! Rules of the repository: which crates and modules may depend on which, and rules for all files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use cargo_metadata::cargo_platform::Platform;
use cargo_metadata::{CargoOpt, DependencyKind, Metadata, MetadataCommand, Package, PackageId};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace").to_owned()
}

// The graph of dependencies.

fn metadata() -> Metadata {
    let mut command = MetadataCommand::new();
    command.manifest_path(root().join("Cargo.toml")).features(CargoOpt::AllFeatures);
    command.other_options(["--locked".to_owned()]);
    command.exec().expect("the graph of dependencies")
}

fn member<'a>(metadata: &'a Metadata, name: &str) -> Option<&'a Package> {
    metadata.workspace_packages().into_iter().find(|package| package.name.as_str() == name)
}

/// Returns the published members: all below `crates/` except the tool that builds the npm package.
fn published(metadata: &Metadata) -> Vec<&Package> {
    let crates = root().join("crates");
    let members = metadata.workspace_packages().into_iter();
    let published: Vec<_> = members
        .filter(|package| package.manifest_path.starts_with(&crates))
        .filter(|package| package.name.as_str() != "redlatch-glue")
        .collect();
    assert!(published.len() >= 3, "there are crates to look at");
    published
}

/// Returns `true` for targets that Redlatch is never built for: Emscripten, where js-sys depends on
/// tokio, and UEFI, where each version of getrandom has its own r-efi.
fn is_unsupported(target: Option<&Platform>) -> bool {
    let target = target.map(Platform::to_string).unwrap_or_default();
    target.contains("emscripten") || target.contains("efi_rng")
}

/// Returns `package` and its transitive dependencies, without dev-dependencies.
fn all_built<'a>(metadata: &'a Metadata, package: &Package) -> Vec<&'a Package> {
    let nodes = &metadata.resolve.as_ref().expect("a resolved graph").nodes;
    let mut seen: BTreeSet<&PackageId> = BTreeSet::new();
    let mut todo = vec![&package.id];
    while let Some(id) = todo.pop() {
        if seen.insert(id) {
            let node = nodes.iter().find(|node| node.id == *id).expect("a node of the graph");
            let built = node.deps.iter().filter(|dep| {
                let mut kinds = dep.dep_kinds.iter();
                kinds.any(|kind| {
                    kind.kind != DependencyKind::Development
                        && !is_unsupported(kind.target.as_ref())
                })
            });
            todo.extend(built.map(|dep| &dep.pkg));
        }
    }
    seen.into_iter().map(|id| &metadata[id]).collect()
}

/// Like `all_built`, but keyed by name.
fn closure<'a>(metadata: &'a Metadata, package: &Package) -> BTreeMap<&'a str, &'a Package> {
    let built = all_built(metadata, package).into_iter();
    built.map(|package| (package.name.as_str(), package)).collect()
}

#[test]
fn the_core_has_no_dependencies() {
    let metadata = metadata();
    let core = member(&metadata, "redlatch-core").expect("the core");
    let built = core.dependencies.iter().filter(|dep| dep.kind != DependencyKind::Development);
    let names: Vec<_> = built.map(|dep| &dep.name).collect();
    assert!(names.is_empty(), "{names:?}");
    assert_eq!(closure(&metadata, core).len(), 1);
}

#[test]
fn the_rest_of_the_ground_floor_stands_only_on_the_core() {
    let metadata = metadata();
    for name in ["redlatch-node", "redlatch-types"] {
        let package = member(&metadata, name).expect("a crate of the ground floor");
        let built: Vec<_> = closure(&metadata, package).into_keys().collect();
        assert_eq!(built, ["redlatch-core", name]);
    }
}

#[test]
fn nothing_that_users_get_stands_on_the_harness_or_the_tests() {
    let metadata = metadata();
    for package in published(&metadata) {
        for above in ["redlatch-harness", "redlatch-tests", "redlatch-glue"] {
            let built = closure(&metadata, package);
            assert!(!built.contains_key(above), "{} stands on {above}", package.name);
        }
    }
}

#[test]
fn the_drivers_do_not_know_each_other() {
    let metadata = metadata();
    for (one, other) in [("redlatch", "redlatch-wasm"), ("redlatch-wasm", "redlatch")] {
        let package = member(&metadata, one).expect("a driver");
        let known = package.dependencies.iter().any(|dep| dep.name == other);
        assert!(!known && !closure(&metadata, package).contains_key(other), "{one} knows {other}");
    }
}

#[test]
fn the_ground_floor_and_the_edge_are_free_of_tokio_and_redis() {
    let metadata = metadata();
    for name in ["redlatch-core", "redlatch-node", "redlatch-types", "redlatch-wasm"] {
        let package = member(&metadata, name).expect("the ground floor or the edge driver");
        let built = closure(&metadata, package);
        for kept_out in ["tokio", "redis"] {
            assert!(!built.contains_key(kept_out), "{name} stands on {kept_out}");
        }
    }
    // The canary: the native driver depends on both.
    let native = closure(&metadata, member(&metadata, "redlatch").expect("the native driver"));
    assert!(native.contains_key("tokio") && native.contains_key("redis"));
}

#[test]
fn only_the_feature_tls_chooses_a_provider_for_rustls() {
    for (feature, has_provider) in [("tls", true), ("tls-no-provider", false)] {
        let mut tree = Command::new(env!("CARGO"));
        tree.args(["tree", "--locked", "--package=redlatch", "--edges=normal", "--prefix=none"]);
        let tree = tree.args(["--no-default-features", "--features", feature]).output();
        let crates = String::from_utf8(tree.expect("cargo runs").stdout).expect("text");

        assert!(crates.contains("\ntokio-rustls "), "{crates}");
        assert_eq!(crates.contains("\nring ") || crates.contains("\naws-lc"), has_provider);
    }
}

/// The permissive licences that dependencies may have.
const LICENCES: [&str; 11] = [
    "0BSD",
    "Apache-2.0",
    "Apache-2.0 WITH LLVM-exception",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "BSL-1.0",
    "CDLA-Permissive-2.0",
    "ISC",
    "MIT",
    "Unicode-3.0",
    "Zlib",
];

fn is_permissive(licence: &str) -> bool {
    let licence = licence.replace('/', " OR ").replace(['(', ')'], "");
    let is_known = |one: &str| LICENCES.contains(&one.trim());
    licence.split(" AND ").all(|all| all.split(" OR ").any(is_known))
}

/// The same check as in `cargo deny`, which takes minutes to build.
#[test]
fn dependencies_are_permissively_licensed_and_come_from_the_registry() {
    let metadata = metadata();
    let is_shipped = |it: &&Package| it.publish.is_none() || it.name.as_str() == "redlatch-wasm";
    for package in metadata.workspace_packages().into_iter().filter(is_shipped) {
        for (name, dependency) in closure(&metadata, package) {
            let licence = dependency.license.as_deref().unwrap_or("none");
            assert!(is_permissive(licence), "{name} has the licence {licence}");
            let source = dependency.source.as_ref();
            assert!(source.is_none_or(|source| source.is_crates_io()), "{name} is from {source:?}");
        }
    }
    assert!(!is_permissive("GPL-3.0") && !is_permissive("MIT AND GPL-3.0"), "the canary");
}

/// The crates that may appear in two versions. Each version of `metrics` has its own feature. For
/// the other crates, ring, redis-rs and mio have not upgraded to the latest version yet. Each
/// version of `windows-sys` brings its own `windows-link`.
const IN_TWO_VERSIONS: [&str; 5] = ["getrandom", "metrics", "syn", "windows-link", "windows-sys"];

/// Users would have to build and trust both versions.
#[test]
fn no_dependency_comes_in_two_versions() {
    let metadata = metadata();
    for package in published(&metadata) {
        let mut versions: BTreeMap<&str, BTreeSet<_>> = BTreeMap::new();
        for dependency in all_built(&metadata, package) {
            versions.entry(dependency.name.as_str()).or_default().insert(&dependency.version);
        }
        versions.retain(|name, versions| versions.len() > 1 && !IN_TWO_VERSIONS.contains(name));
        assert!(versions.is_empty(), "{}: {versions:?}", package.name);
    }
}

/// All dependencies support the Rust version that the manifest promises.
#[test]
fn the_rust_version_is_no_older_than_that_of_any_dependency() {
    let metadata = metadata();
    let members = metadata.workspace_packages();
    let ours = members[0].rust_version.clone().expect("a rust-version");
    for package in &members {
        assert_eq!(package.rust_version.as_ref(), Some(&ours), "{}", package.name);
        for (name, dependency) in closure(&metadata, package) {
            let theirs = dependency.rust_version.as_ref();
            assert!(theirs.is_none_or(|theirs| *theirs <= ours), "{name} needs Rust {theirs:?}");
        }
    }
}

/// Cargo silently skips tests that are behind a disabled feature.
#[test]
fn the_whole_workspace_has_all_features_that_tests_need() {
    let mut command = MetadataCommand::new();
    command.manifest_path(root().join("Cargo.toml")).other_options(["--locked".to_owned()]);
    let metadata = command.exec().expect("the graph of dependencies");
    let nodes = &metadata.resolve.as_ref().expect("a resolved graph").nodes;

    let mut off = Vec::new();
    for package in metadata.workspace_packages() {
        let node = nodes.iter().find(|node| node.id == package.id).expect("a node of the graph");
        let is_off = |name: &&String| !node.features.iter().any(|on| on.as_str() == *name);
        let names = package.features.keys().filter(is_off);
        off.extend(names.map(|name| format!("{}/{name}", package.name)));
    }
    // The npm package's tests cover that feature.
    assert_eq!(off, ["redlatch-wasm/npm"]);
}

/// Members do not specify versions, so that all of them use the workspace's version.
#[test]
fn every_dependency_is_inherited_from_the_workspace() {
    let table =
        |line: &str| line.starts_with('[') && line.trim_end_matches(']').ends_with("dependencies");
    for package in metadata().workspace_packages() {
        // Users copy this example, so it cannot inherit from the workspace.
        if package.name.as_str() == "my-lock" {
            continue;
        }
        let manifest = fs::read_to_string(&package.manifest_path).expect("a manifest");
        let mut in_table = false;
        for line in manifest.lines() {
            if line.starts_with('[') {
                in_table = table(line);
            } else if in_table && line.contains(" = ") {
                // A crate depends on itself to turn on features for its tests.
                let inherited = line.contains("workspace = true") || line.contains(r#"path = ".""#);
                assert!(inherited, "{}: {line}", package.manifest_path);
            }
        }
    }
}

// Files.

/// Returns each text file in the repository, with its path relative to the root.
fn files() -> Vec<(PathBuf, String)> {
    let mut git = Command::new("git");
    git.current_dir(root()).args(["ls-files", "--cached", "--others", "--exclude-standard"]);
    let paths = String::from_utf8(git.output().expect("git runs").stdout).expect("names in UTF-8");
    let read = |path: &str| Some((path.into(), fs::read_to_string(root().join(path)).ok()?));
    let files: Vec<_> = paths.lines().filter_map(read).collect();
    assert!(files.len() > 50, "there are files to look at");
    files
}

/// Finds a path that is specific to one developer's machine, or that points outside the repository.
/// The patterns are split, so that this file does not match.
fn foreign_path(line: &str) -> Option<&'static str> {
    const BESIDE: &str = concat!("../", "shared");
    const FOLDERS: [&str; 4] = [
        concat!("/", "home/"),
        concat!("/", "work/"),
        concat!("/", "root/"),
        concat!("/", "Users/"),
    ];
    if line.contains(BESIDE) {
        return Some(BESIDE);
    }
    FOLDERS.into_iter().find(|folder| {
        line.match_indices(folder).any(|(at, _)| {
            // Inside a longer path, such as a URL, the match is a different folder.
            let before = line[..at].chars().next_back();
            !before.is_some_and(|c| c.is_alphanumeric() || "_-.}*~$".contains(c))
        })
    })
}

#[test]
fn no_file_names_a_path_outside_of_the_tree() {
    for (path, text) in files() {
        for (number, line) in (1..).zip(text.lines()) {
            let found = foreign_path(line);
            assert_eq!(found, None, "{}:{number}: {line}", path.display());
        }
    }
    for canary in [
        concat!("see ../", "shared/design"),
        concat!("/", "home/me/x"),
        concat!("\"/", "root/.cargo\""),
        concat!("cd=/", "work/main"),
    ] {
        assert!(foreign_path(canary).is_some(), "{canary}");
    }
    assert_eq!(foreign_path(concat!("https://example.org/", "home/")), None);
}

// Modules.

/// The simulator's modules, lowest layer first. Each may use the modules before it.
///
/// One cycle remains inside `sim`: between `world` and the files that split the methods of `World`
/// by topic. `World` stores the types that those files define.
const SIMULATOR: &str =
    "clock dice plan invariant history judge check system client sim model report bugs internal";
/// The modules of the live harness, lowest layer first.
const LIVE: &str = "file text quotes secrets host process workspace pace node proxy network \
    observe finding adapter plan scale command_line record judge scenario cues workload inject \
    traffic run campaign random rehearsal scorecard scripted stress";
/// The modules of the native driver, lowest layer first.
const NATIVE: &str = "sync stream transport environment clock clock_faults diagnostic trace metrics \
    recorder node notify holder ending engine lease health inspect setup guard client shutdown recipes \
    builder blocking fake doctest";

/// Finds the first statement in `file` that uses a module of a higher layer. `root` is the Rust
/// path of the folder that has the layers, and `file` is relative to that folder.
fn upward_import(root: &str, layers: &str, file: &Path, text: &str) -> Option<String> {
    let layer = |module: &str| layers.split(' ').position(|layer| layer == module);
    let module = file.with_extension("");
    let own = module.iter().next().and_then(|name| layer(name.to_str()?));
    let own = own.unwrap_or_else(|| panic!("{} has no place among the layers", file.display()));
    let depth = module.iter().filter(|part| *part != "mod").count();
    let roots = [root.to_owned(), "super::".repeat(depth)];
    let is_above = |path: &str| {
        let name = path.trim().split(|c: char| !c.is_alphanumeric() && c != '_').next();
        name.and_then(layer).is_some_and(|used| used > own)
    };
    let is_upward = |path: &str| match path.strip_prefix('{') {
        Some(group) => group.split(',').any(is_above),
        None => is_above(path),
    };
    // Documentation may link to any module.
    let code: String = text.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
    let has_upward = |code: &&str| roots.iter().any(|root| code.split(root).skip(1).any(is_upward));
    code.split(';').find(has_upward).map(str::to_owned)
}

#[test]
fn the_modules_of_the_harness_and_of_the_native_driver_import_each_other_in_no_circle() {
    let files = files();
    for (folder, root, layers) in [
        ("harness/simulator/src", "crate::", SIMULATOR),
        ("harness/src/live", "crate::live::", LIVE),
        ("crates/redlatch/src", "crate::", NATIVE),
    ] {
        let sources = files.iter().filter_map(|(path, text)| {
            let file = path.strip_prefix(folder).ok()?;
            let is_root = file == Path::new("lib.rs") || file == Path::new("mod.rs");
            (file.extension()? == "rs" && !is_root).then_some((file, text))
        });
        assert!(sources.clone().count() > layers.split(' ').count(), "there are files to look at");
        for (file, text) in sources {
            assert_eq!(
                upward_import(root, layers, file, text),
                None,
                "{folder}/{}",
                file.display()
            );
        }
    }
    for (file, canary) in [
        ("plan/assume.rs", "use crate::check::APART_MS;"),
        ("history.rs", "let fate = crate::sim::dice::fate(1, 2, 3);"),
        ("judge.rs", "use crate::{plan::Plan, check::Invariant};"),
        ("judge.rs", "use crate::{\n    check::Invariant,\n};"),
        ("check/mod.rs", "use super::sim::World;"),
        ("judge/fences.rs", "use super::super::check::Invariant;"),
    ] {
        assert!(upward_import("crate::", SIMULATOR, Path::new(file), canary).is_some(), "{canary}");
    }
    let canary = "use crate::live::workload::Order;";
    assert!(upward_import("crate::live::", LIVE, Path::new("judge/keys.rs"), canary).is_some());
}

/// The folders of the npm package's sources. The entry points beside them come last.
const NPM: &str = "base nodes connect worker peers quorum lock client recipes drop-in fake module";

/// Returns the files whose imports, including type imports, lead to a higher folder or a cycle.
fn misplaced_files(sources: &[(&str, &str)]) -> Vec<String> {
    let layer = |file: &str| match file.split_once('/') {
        Some((folder, _)) => {
            let place = NPM.split(' ').position(|it| it == folder);
            place.unwrap_or_else(|| panic!("the folder of {file} has no place in `NPM`"))
        }
        None => usize::MAX,
    };
    let imports = |file: &str, text: &str| -> Vec<String> {
        let folder = file.rsplit_once('/').map_or(String::new(), |(it, _)| format!("{it}/"));
        let paths = text.split("from \".").filter_map(|it| Some(it.split_once(".js\";")?.0));
        let resolve = |path: &str| match path.strip_prefix("./") {
            Some(above) => format!("{above}.ts"),
            None => format!("{folder}{}.ts", path.trim_start_matches('/')),
        };
        paths.map(resolve).collect()
    };
    let mut left: BTreeMap<_, _> =
        sources.iter().map(|(it, text)| (*it, imports(it, text))).collect();
    // Repeatedly remove a file that imports none of the remaining files.
    while let Some(file) = left.keys().copied().find(|file| {
        left[file].iter().all(|used| !left.contains_key(&**used) && layer(used) <= layer(file))
    }) {
        left.remove(file);
    }
    left.into_keys().map(str::to_owned).collect()
}

#[test]
fn the_files_of_the_npm_package_import_each_other_in_no_circle() {
    let files = files();
    let sources = files.iter().filter_map(|(path, text)| {
        Some((path.to_str()?.strip_prefix("crates/redlatch-wasm/npm/src/")?, &**text))
    });
    // `core_deflated.js` is generated by the build.
    let mut sources: Vec<_> = sources.filter(|(file, _)| *file != "module/inlined.ts").collect();
    assert!(sources.len() > 50, "there are files to look at");
    assert_eq!(misplaced_files(&sources), [""; 0]);
    for canary in [
        ("base/new.ts", "import { Lock } from \"../lock/lock.js\";"),
        ("lock/round.ts", "import type { Hold } from \"./hold.js\";"),
    ] {
        sources.push(canary);
        assert!(misplaced_files(&sources).iter().any(|it| it == canary.0), "{canary:?}");
        sources.pop();
    }
}
