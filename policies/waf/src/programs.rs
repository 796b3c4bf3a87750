//! Compiled rule sets. Policies with the same rules share one program and its scratch memory.

use std::{
    cell::RefCell,
    sync::{Arc, Weak},
};

use model::{Config, Name, PolicyFiles, files::Texts};
use parking_lot::Mutex;
use waf_engine::rules::{Files, Phase, Program, RuleError, RuleSet, Scratch, Settings};

/// The highest paranoia level, which enables all rules.
pub(super) const PARANOIA_MAX: u8 = 4;
/// The maximum number of errors that are reported for a rule set.
const ERRORS_MAX: usize = 20;

/// How a policy uses a rule set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RuleSetOptions {
    pub paranoia: u8,
    /// True if the rules for responses are used, too.
    pub has_responses: bool,
}

/// A cached program, which a policy may still be using.
struct CachedProgram {
    /// Names the rules by their digest, or has them in the packed form.
    set: Arc<PolicyFiles>,
    options: RuleSetOptions,
    program: Weak<Program>,
}

/// The programs of this process.
static PROGRAMS: Mutex<Vec<CachedProgram>> = Mutex::new(Vec::new());

/// Returns the cached program for a rule set, or compiles it. Errors are messages for users.
pub(super) fn get_or_compile(
    config: &Config,
    name: &Name,
    set: &Arc<PolicyFiles>,
    options: RuleSetOptions,
) -> Result<Arc<Program>, Vec<String>> {
    // The lock is held while compiling, so that the same program is not compiled twice.
    let mut programs = PROGRAMS.lock();
    programs.retain(|cached| cached.program.strong_count() > 0);
    let mut matching = programs
        .iter()
        .filter(|cached| cached.options == options && cached.set == *set);
    if let Some(program) = matching.find_map(|cached| cached.program.upgrade()) {
        return Ok(program);
    }

    let texts = config
        .read_texts(name, set)
        .map_err(|error| vec![error.to_string()])?;
    let program = Arc::new(compile(&parse(texts)?, options)?);
    programs.push(CachedProgram {
        set: set.clone(),
        options,
        program: Arc::downgrade(&program),
    });
    Ok(program)
}

/// Compiles all rules of a set, and returns its error messages.
pub(super) fn check(texts: Texts) -> Result<(), Vec<String>> {
    let options = RuleSetOptions {
        paranoia: PARANOIA_MAX,
        has_responses: true,
    };
    let rules = parse(texts)?;
    if !rules.has_rules() {
        let message = "the files have no rule, so all attacks would pass: add a SecRule";
        return Err(vec![message.to_owned()]);
    }
    compile(&rules, options)?;
    Ok(())
}

fn parse(texts: Texts) -> Result<RuleSet, Vec<String>> {
    let mut files = Files::default();
    for (name, text) in texts {
        files.insert(name, text);
    }
    RuleSet::parse(&files).map_err(|errors| format_errors(&errors))
}

fn compile(rules: &RuleSet, options: RuleSetOptions) -> Result<Program, Vec<String>> {
    let last_phase = if options.has_responses {
        Phase::ResponseBody
    } else {
        Phase::Body
    };
    let settings = Settings {
        last_phase,
        ..Settings::new(options.paranoia)
    };
    Program::compile(rules, &settings).map_err(|errors| format_errors(&errors))
}

/// Returns the messages of the first errors, and a count of the remaining errors.
fn format_errors(errors: &[RuleError]) -> Vec<String> {
    let mut messages: Vec<String> = errors
        .iter()
        .take(ERRORS_MAX)
        .map(RuleError::to_string)
        .collect();
    if errors.len() > ERRORS_MAX {
        messages.push(format!("{} more errors", errors.len() - ERRORS_MAX));
    }
    messages
}

thread_local! {
    /// This thread's scratch memory for each program.
    static SCRATCHES: RefCell<Vec<(Weak<Program>, Scratch)>> = const { RefCell::new(Vec::new()) };
}

/// Calls `compute` with this thread's scratch memory for the program.
pub(super) fn with_scratch<T>(
    program: &Arc<Program>,
    compute: impl FnOnce(&mut Scratch) -> T,
) -> T {
    SCRATCHES.with_borrow_mut(|scratches| {
        scratches.retain(|(owner, _)| owner.strong_count() > 0);
        // The `Weak` keeps the allocation alive, so no other program can have the same address.
        let existing = scratches
            .iter()
            .position(|(owner, _)| std::ptr::eq(owner.as_ptr(), Arc::as_ptr(program)));

        // Remove the scratch while in use, so that a panic can't leave corrupt state in the list.
        let (owner, mut scratch) = match existing {
            Some(index) => scratches.swap_remove(index),
            None => (Arc::downgrade(program), Scratch::default()),
        };
        let output = compute(&mut scratch);
        scratches.push((owner, scratch));
        output
    })
}

#[cfg(test)]
mod tests {
    use model::files::Holder;

    use super::*;

    #[test]
    fn a_program_is_read_and_cached_by_its_digest() {
        let mut config = Config::default();
        let mut compile_rule = |rule: &str| {
            let files = [("a.conf", rule.as_bytes())];
            let digest = config.contents.assume_files(&Holder(None), files).unwrap();
            let set = Arc::new(PolicyFiles {
                digest: Some(digest),
                ..PolicyFiles::default()
            });
            let options = RuleSetOptions {
                paranoia: 1,
                has_responses: false,
            };
            get_or_compile(&config, &Name::new("own").unwrap(), &set, options)
        };

        let first = compile_rule("SecRule ARGS a id:1").unwrap();
        let same = compile_rule("SecRule ARGS a id:1").unwrap();
        let other = compile_rule("SecRule ARGS b id:1").unwrap();
        assert!(Arc::ptr_eq(&first, &same));
        assert!(!Arc::ptr_eq(&first, &other));
        assert!(compile_rule("SecRule ARGS a").is_err());
    }
}
