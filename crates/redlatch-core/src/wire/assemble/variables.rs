//! Checks that the `--@reads` and `--@sets` lines of each Lua part name exactly the variables that
//! it shares, and that each script provides these variables.

extern crate std;

use std::collections::{BTreeMap, BTreeSet};
use std::string::String;
use std::vec::Vec;
use std::{format, fs, vec};

use super::{PARTS, definitions, find, token_len};

/// The globals of Lua, and the keywords that have no effect on scopes.
const OF_LUA: &str = "and break false if in nil not or return true \
    ipairs math pairs pcall redis select string table tonumber tostring type unpack";

type Names<'a> = BTreeSet<&'a str>;

/// The variables of one file.
#[derive(Default)]
struct Variables<'a> {
    /// The locals of each open block. A local maps to `false` if this file may not use it, because
    /// an included part defines it without listing it in `--@sets`.
    blocks: Vec<BTreeMap<&'a str, bool>>,
    /// The outside variables, which belong to the including file, that this file reads. `assigns`
    /// has the outside variables that it assigns.
    reads: Names<'a>,
    assigns: Names<'a>,
}

impl<'a> Variables<'a> {
    fn of(source: &'a str) -> Result<Self, String> {
        let mut variables = Self { blocks: vec![BTreeMap::new()], ..Self::default() };
        for line in source.lines().map(str::trim) {
            if let Some(name) = line.strip_prefix("--@include ") {
                variables.include(part(name))?;
            } else if !line.starts_with("--") {
                variables.add_line(&tokens(line))?;
            }
        }
        Ok(variables)
    }

    fn include(&mut self, source: &'a str) -> Result<(), String> {
        let (part, sets) = (Self::of(source)?, listed(source, "--@sets "));
        for name in listed(source, "--@reads ").into_iter().filter(|name| !name.ends_with('?')) {
            self.access(name, false)?;
        }
        for name in &part.assigns {
            self.access(name, true)?;
        }
        part.blocks[0].keys().for_each(|name| self.define(name, sets.contains(name)));
        Ok(())
    }

    fn add_line(&mut self, mut tokens: &[&'a str]) -> Result<(), String> {
        // Keep the names after `local` and `for` in `pending`, and define them later. In Lua, they
        // are not yet in scope in their own initializers.
        let mut pending = Vec::new();
        while let [token, rest @ ..] = tokens {
            tokens = rest;
            match (*token, rest) {
                ("local", ["function", name, "(", rest @ ..]) => {
                    self.define(name, true);
                    tokens = rest;
                    self.open_block(&take_names(&mut tokens));
                }
                ("local" | "for", _) => pending = take_names(&mut tokens),
                ("do" | "then", _) => self.open_block(&std::mem::take(&mut pending)),
                ("end" | "elseif", _) => _ = self.blocks.pop(),
                ("else", _) => self.blocks.last_mut().expect("an open block").clear(),
                (":", [_method, rest @ ..]) => tokens = rest,
                (name, _) if is_name(name) => self.access(name, is_assignment(rest))?,
                _ => {}
            }
        }
        pending.into_iter().for_each(|name| self.define(name, true));
        Ok(())
    }

    fn open_block(&mut self, locals: &[&'a str]) {
        self.blocks.push(locals.iter().map(|name| (*name, true)).collect());
    }

    fn define(&mut self, name: &'a str, is_usable: bool) {
        self.blocks.last_mut().expect("an open block").insert(name, is_usable);
    }

    fn access(&mut self, name: &'a str, is_assignment: bool) -> Result<(), String> {
        match self.blocks.iter().rev().find_map(|block| block.get(name)) {
            Some(true) => {}
            Some(false) => return Err(format!("`{name}` is private to an included part")),
            None if is_assignment => _ = self.assigns.insert(name),
            None => _ = self.reads.insert(name),
        }
        Ok(())
    }
}

/// Checks the `--@reads` and `--@sets` lines of a file against its code. A top-level script has no
/// such lines, so it must not use any outside variable.
fn check(source: &str) -> Result<(), String> {
    let Variables { blocks, reads, assigns } = Variables::of(source)?;
    let listed_reads = listed(source, "--@reads ").into_iter().map(|it| it.trim_end_matches('?'));
    if reads != listed_reads.collect() {
        return Err(format!("it reads {reads:?} from outside"));
    }
    let mut sets = listed(source, "--@sets ");
    sets.retain(|name| blocks[0].get(name) != Some(&true));
    if assigns == sets { Ok(()) } else { Err(format!("it assigns {assigns:?} outside")) }
}

/// Returns `source` with its includes expanded, and with each word that `script` defines
/// (`--@ WORD CODE`) replaced by its code.
fn expand(script: &str, source: &str) -> String {
    let defined = definitions(script.as_bytes());
    let code = |word| find(&defined, word).copied().unwrap_or(word);
    let lines = source.lines().map(str::trim).map(|line| match line.strip_prefix("--@include ") {
        Some(name) => expand(script, part(name)),
        None if line.starts_with("--") => String::new(),
        None => {
            let words: Vec<_> = tokens(line).into_iter().map(str::as_bytes).map(code).collect();
            String::from_utf8(words.join(&b' ')).expect("UTF-8")
        }
    });
    lines.collect::<Vec<_>>().join("\n")
}

fn part(name: &str) -> &'static str {
    str::from_utf8(find(PARTS, name.as_bytes()).expect("a listed part")).expect("UTF-8")
}

fn listed<'a>(source: &'a str, directive: &str) -> Names<'a> {
    let lists = source.lines().filter_map(|line| line.strip_prefix(directive));
    lists.flat_map(str::split_whitespace).collect()
}

fn tokens(mut line: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    while !line.is_empty() {
        let (token, rest) = line.split_at(token_len(line.as_bytes()));
        tokens.push(token);
        line = rest.trim_start();
    }
    tokens
}

/// Takes a list such as `a, b` off the start of `tokens`.
fn take_names<'a>(tokens: &mut &[&'a str]) -> Vec<&'a str> {
    let len = tokens.iter().position(|it| ["=", "in", ")"].contains(it)).unwrap_or(tokens.len());
    let (list, rest) = tokens.split_at(len);
    *tokens = rest;
    list.iter().copied().filter(|token| is_name(token)).collect()
}

fn is_name(token: &str) -> bool {
    token.starts_with(char::is_lowercase) && !OF_LUA.split(' ').any(|word| word == token)
}

/// Returns `true` if the name before these tokens is assigned to.
fn is_assignment(tokens: &[&str]) -> bool {
    match tokens {
        ["=", next, ..] => *next != "=",
        [",", _, rest @ ..] => is_assignment(rest),
        _ => false,
    }
}

#[test]
fn each_file_lists_the_variables_that_it_shares() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/src/wire/lua");
    let list = |folder: String| fs::read_dir(folder).expect("a folder").flatten();
    let paths = [folder.into(), format!("{folder}/parts")].into_iter().flat_map(list);
    let paths: Vec<_> = paths.map(|it| it.path()).filter(|path| path.is_file()).collect();
    assert!(paths.len() > PARTS.len());
    for path in paths {
        let source = fs::read_to_string(&path).expect("a source");
        assert_eq!(check(&source), Ok(()), "{}", path.display());
        if path.parent() == Some(folder.as_ref()) {
            // Declare a dummy `may_read` for `release.lua`. That script includes `standing.lua`,
            // which calls `may_read`, but a writer's release never reaches the call.
            let unused = if path.ends_with("release.lua") { "local may_read" } else { "" };
            let script = format!("{unused}\n{}", expand(&source, &source));
            assert_eq!(check(&script), Ok(()), "{} as a whole", path.display());
        }
    }
}

#[test]
fn a_wrong_list_is_found() {
    for (source, mistake) in [
        ("return held", r#"it reads {"held"} from outside"#),
        ("--@reads held", "it reads {} from outside"),
        ("done, held = 1, 2", r#"it assigns {"done", "held"} outside"#),
        ("--@sets held", "it assigns {} outside"),
        ("do\nlocal held = 1\nend\nreturn held", r#"it reads {"held"} from outside"#),
        ("local held\n--@include is_taken", r#"it reads {"left"} from outside"#),
        ("local left\n--@include prolong\nreturn left", "`left` is private to an included part"),
    ] {
        assert_eq!(check(source), Err(mistake.into()), "{source}");
    }
    let script = "--@ LOCK KEYS[i]\n--@include prolong";
    assert_eq!(check(&expand(script, script)), Err(r#"it reads {"i"} from outside"#.into()));
}
