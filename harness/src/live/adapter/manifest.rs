//! Reads `adapter.toml`, which says how to start a client and install its dependencies.
//!
//! Each bundled adapter in `harness/adapters` has such a file. For their own adapters, users give a
//! command line instead.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

use serde::Deserialize;

use crate::live::file::read_text;

/// The command that starts one client.
#[derive(Clone, Debug)]
pub struct AdapterCommand {
    /// The adapter's name, taken from its folder or its program.
    pub name: String,
    /// The library's display name.
    pub library: String,
    /// Program and arguments.
    pub argv: Vec<String>,
    /// Environment variables to set, in addition to those of the harness.
    pub environment: BTreeMap<String, String>,
    /// The folder that contains `adapter.toml`. `None` for an adapter that has no manifest.
    pub folder: Option<PathBuf>,
    /// The version of each package that the adapter uses, by the package's name.
    pub versions: BTreeMap<String, String>,
    /// A one-line description of the adapter.
    pub about: String,
    /// How to install its dependencies, if it has any.
    pub install: Option<Install>,
}

/// The steps that install an adapter's dependencies.
#[derive(Clone, Debug)]
pub struct Install {
    /// Commands, run one after the other in the adapter's folder.
    pub commands: Vec<Vec<String>>,
    /// The files that pin the versions. A change to any of them requires a new installation.
    pub pinned: Vec<PathBuf>,
    /// The installation folder.
    pub target: PathBuf,
}

/// The contents of `adapter.toml`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Manifest {
    /// The library's name. Defaults to the name of the folder.
    library: Option<String>,
    about: String,
    argv: Vec<String>,
    #[serde(default)]
    environment: BTreeMap<String, String>,
    #[serde(default)]
    versions: BTreeMap<String, String>,
    #[serde(default)]
    install: Vec<Vec<String>>,
    #[serde(default)]
    pinned: Vec<String>,
}

/// An error from loading or installing an adapter.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ManifestError {
    /// A file or a folder could not be read or written.
    #[error("{path}: {1}", path = .0.display())]
    Io(PathBuf, io::Error),
    /// A manifest is invalid.
    #[error("{path}: {1}", path = .0.display())]
    Flawed(PathBuf, String),
    /// An installation command failed.
    #[error("{0} could not be installed: {1}")]
    Failed(String, String),
}

/// Finds `harness/adapters` in the working directory or one of its ancestors.
pub fn folder() -> Option<PathBuf> {
    let here = env::current_dir().ok()?;
    here.ancestors().map(|above| above.join("harness/adapters")).find(|folder| folder.is_dir())
}

/// Loads each subfolder of `folder` that has an `adapter.toml`, and sorts the adapters by name.
pub fn adapters(folder: &Path) -> Result<Vec<AdapterCommand>, ManifestError> {
    let io = |error| ManifestError::Io(folder.to_owned(), error);
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).map_err(io)? {
        let folder = entry.map_err(io)?.path();
        if folder.join("adapter.toml").exists() {
            found.push(AdapterCommand::load(&folder)?);
        }
    }

    found.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(found)
}

impl<S: Into<String>, const N: usize> From<[S; N]> for AdapterCommand {
    /// Creates a command from a program and its arguments.
    fn from(argv: [S; N]) -> Self {
        Self::new(argv.map(Into::into).into())
    }
}

impl<S: Into<String>> From<Vec<S>> for AdapterCommand {
    /// Creates a command from a program and its arguments.
    fn from(argv: Vec<S>) -> Self {
        Self::new(argv.into_iter().map(Into::into).collect())
    }
}

impl AdapterCommand {
    /// Creates a command from a program and its arguments, as given after `--`.
    pub fn new(argv: Vec<String>) -> Self {
        let program = argv.first().map(Path::new).and_then(Path::file_name);
        let name = program.map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        Self {
            library: name.clone(),
            name,
            argv,
            environment: BTreeMap::new(),
            folder: None,
            versions: BTreeMap::new(),
            about: String::new(),
            install: None,
        }
    }

    /// Loads the `adapter.toml` in `folder`.
    pub fn load(folder: &Path) -> Result<Self, ManifestError> {
        let path = folder.join("adapter.toml");
        let invalid = |flaw: String| ManifestError::Flawed(path.clone(), flaw);
        let unreadable = |error| ManifestError::Io(path.clone(), error);

        let folder = folder.canonicalize().map_err(unreadable)?;
        let text = read_text(&path).map_err(unreadable)?;
        let manifest: Manifest =
            toml::from_str(&text).map_err(|error| invalid(error.to_string()))?;

        let name = folder.file_name().map(|name| name.to_string_lossy().into_owned());
        let name = name.ok_or_else(|| invalid("a folder without a name".into()))?;
        // The folder is `harness/adapters/NAME`, three levels below the root of the checkout.
        let root = folder.ancestors().nth(3).ok_or_else(|| invalid("not below a tree".into()))?;
        let target = root.join("target/adapters").join(&name);
        let harness = env::current_exe().unwrap_or_else(|_| "redlatch-harness".into());

        // Expand the placeholders that a manifest uses for paths, which differ from machine to
        // machine.
        let expand = |text: &String| {
            text.replace("{here}", &folder.to_string_lossy())
                .replace("{root}", &root.to_string_lossy())
                .replace("{target}", &target.to_string_lossy())
                .replace("{harness}", &harness.to_string_lossy())
        };
        let expand_all = |argv: &Vec<String>| argv.iter().map(expand).collect::<Vec<_>>();

        let install = if manifest.install.is_empty() {
            None
        } else if manifest.pinned.is_empty() {
            return Err(invalid("`install` needs `pinned`, files with versions".into()));
        } else {
            Some(Install {
                commands: manifest.install.iter().map(expand_all).collect(),
                pinned: manifest.pinned.iter().map(|file| folder.join(expand(file))).collect(),
                target: target.clone(),
            })
        };

        Ok(Self {
            library: manifest.library.unwrap_or_else(|| name.clone()),
            name,
            argv: expand_all(&manifest.argv),
            environment: manifest.environment.iter().map(|(k, v)| (k.clone(), expand(v))).collect(),
            versions: manifest.versions,
            about: manifest.about,
            install,
            folder: Some(folder),
        })
    }

    /// Returns whether the pinned versions of the dependencies are installed.
    pub fn is_installed(&self) -> bool {
        self.install.as_ref().is_none_or(Install::is_done)
    }

    /// Installs the dependencies if necessary. The output of the commands goes to stderr.
    pub fn install(&self) -> Result<(), ManifestError> {
        let Some(install) = self.install.as_ref().filter(|install| !install.is_done()) else {
            return Ok(());
        };
        let io = |error| ManifestError::Io(install.target.clone(), error);

        fs::create_dir_all(&install.target).map_err(io)?;
        for argv in &install.commands {
            self.run(argv)?;
        }

        // Save a copy of the pinned files, so that `is_done` notices when their versions change.
        let receipt = install.read_pinned().map_err(io)?;
        fs::write(install.receipt_path(), receipt).map_err(io)
    }

    /// Runs one command of the installation in the adapter's folder.
    fn run(&self, argv: &[String]) -> Result<(), ManifestError> {
        let failed = |why: String| ManifestError::Failed(self.name.clone(), why);
        let [program, arguments @ ..] = argv else { return Ok(()) };

        let mut command = Command::new(program);
        command.args(arguments).stdin(std::process::Stdio::null()).stdout(io::stderr());
        command.envs(&self.environment);
        if let Some(folder) = &self.folder {
            command.current_dir(folder);
        }

        let status = command.status().map_err(|error| failed(format!("{program}: {error}")))?;
        if !status.success() {
            return Err(failed(format!("`{}` ended with {status}", argv.join(" "))));
        }
        Ok(())
    }

    pub(super) fn program(&self) -> &str {
        self.argv.first().map_or("", String::as_str)
    }

    /// Returns the advice for `AdapterError::NotStarted`: install the adapter, or check `PATH`.
    pub(super) fn advice(&self) -> String {
        match &self.install {
            Some(_) => format!("Install it: redlatch-harness adapter install {}", self.name),
            None => "The words after -- are a program and its arguments; is it in PATH?".into(),
        }
    }

    /// Returns the command that starts the adapter, or an error if it is not installed.
    pub(super) fn to_command(&self) -> io::Result<Command> {
        if !self.is_installed() {
            return Err(io::Error::new(io::ErrorKind::NotFound, "it is not installed"));
        }
        let [program, arguments @ ..] = self.argv.as_slice() else {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "there is no program"));
        };

        let mut command = Command::new(program);
        command.args(arguments).envs(&self.environment);
        Ok(command)
    }
}

impl Install {
    /// Returns the path of the file that stores the pinned versions of the last installation.
    fn receipt_path(&self) -> PathBuf {
        self.target.join("installed")
    }

    /// Returns the contents of all files that pin versions.
    fn read_pinned(&self) -> io::Result<Vec<u8>> {
        let files: Vec<_> = self.pinned.iter().map(fs::read).collect::<io::Result<_>>()?;
        Ok(files.concat())
    }

    /// Returns `true` if the pinned files have not changed since the last installation.
    fn is_done(&self) -> bool {
        match (self.read_pinned(), fs::read(self.receipt_path())) {
            (Ok(pinned), Ok(installed)) => pinned == installed,
            _ => false,
        }
    }
}
