//! The last step of the `scorecard` command: writes the finished table as Markdown, JSON or HTML.

use std::ffi::OsStr;
use std::path::Path;

use redlatch_harness::live::scorecard::{
    Column, MIN_SEEN, Scorecard, from_json, html, json, markdown_with,
};

use super::Args;
use crate::cli::{self, Error, read};

enum Format {
    Markdown,
    Json,
    Html,
}

impl Format {
    fn of(path: &Path) -> Result<Self, Error> {
        match path.extension().and_then(OsStr::to_str) {
            Some("md") => Ok(Self::Markdown),
            Some("json") => Ok(Self::Json),
            Some("html") => Ok(Self::Html),
            _ => Err(format!("{}: a table ends in .md, .json or .html", path.display()).into()),
        }
    }
}

/// Refuses an unknown extension in `--out` before the runs, whose results would be lost.
pub(super) fn check_formats(args: &Args) -> Result<(), Error> {
    for path in &args.out {
        Format::of(path)?;
    }
    Ok(())
}

/// Writes each file of `--out`, and prints the score of each client.
pub(super) fn write(args: &Args, card: &Scorecard) -> Result<(), Error> {
    let one_server = match &args.one_server {
        Some(path) => Some(read(path, from_json)?),
        None => None,
    };

    for path in &args.out {
        let text = match Format::of(path)? {
            Format::Markdown => markdown_with(card, one_server.as_ref()),
            Format::Json => json(card),
            Format::Html => html(&with_relative_links(card, path)),
        };
        cli::write(path, &text)?;
        say!("{}", path.display());
    }

    card.clients.iter().for_each(print_score);
    Ok(())
}

/// Prints how many scenarios a client has passed, of those that had a conclusive run.
fn print_score(client: &Column) {
    let mut tested = 0;
    let mut passed = 0;
    for cell in client.cells.iter().filter(|cell| cell.runs > 0) {
        tested += 1;
        if cell.has_passed() {
            passed += 1;
        }
    }

    say!(
        "{:<18}passed {passed} of {tested} scenarios (failures count if they happened in {MIN_SEEN} runs)",
        client.adapter
    );
}

/// Makes the paths of timelines relative to `page`. A path that cannot be resolved stays as it is.
fn with_relative_links(card: &Scorecard, page: &Path) -> Scorecard {
    let mut card = card.clone();
    let Some(base) = page.parent().and_then(|folder| folder.canonicalize().ok()) else {
        return card;
    };

    for cell in card.clients.iter_mut().flat_map(|client| &mut client.cells) {
        let Some(timeline) = &cell.timeline else { continue };
        let Ok(path) = Path::new(timeline).canonicalize() else { continue };
        cell.timeline = Some(relative_link(&base, &path));
    }
    card
}

/// Returns the link from the folder `base` to `path`. Both are absolute.
///
/// For example, the link from `/a/b` to `/a/c/d.html` is `../c/d.html`.
fn relative_link(base: &Path, path: &Path) -> String {
    let shared = path.components().zip(base.components()).take_while(|(a, b)| a == b).count();
    let up = base.components().skip(shared).map(|_| "..".to_owned());
    let down = path.iter().skip(shared).map(|part| part.to_string_lossy().into_owned());

    let parts: Vec<String> = up.chain(down).collect();
    parts.join("/")
}
