//! Compiled rule sets. Policies with the same rules share one program and its scratch memory.

use std::{
    cell::RefCell,
    sync::{Arc, Weak},
};

use model::FileSet;
use parking_lot::Mutex;
use policy::support::unpack;
use waf_engine::rules::{Files, Phase, Problem, Program, RuleSet, Scratch, Settings};

/// The highest paranoia level, which enables all rules.
pub(super) const PARANOIA_MAX: u8 = 4;
/// The maximum number of errors that are reported for a rule set.
const PROBLEMS_MAX: usize = 20;

/// How a policy uses a rule set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RuleSetOptions {
    pub paranoia: u8,
    /// True if the rules for responses are used, too.
    pub has_responses: bool,
}

/// A cached program, which a policy may still be using.
struct CachedProgram {
    set: Arc<FileSet>,
    usage: RuleSetOptions,
    program: Weak<Program>,
}

/// The programs of this process.
static PROGRAMS: Mutex<Vec<CachedProgram>> = Mutex::new(Vec::new());

/// Returns the cached program for a rule set, or compiles it. Errors are messages for users.
pub(super) fn program(
    set: &Arc<FileSet>,
    usage: RuleSetOptions,
) -> Result<Arc<Program>, Vec<String>> {
    // The lock is held while compiling, so that the same program is not compiled twice.
    let mut programs = PROGRAMS.lock();
    programs.retain(|known| known.program.strong_count() > 0);
    let mut same = programs
        .iter()
        .filter(|known| known.usage == usage && known.set.packed == set.packed);
    if let Some(program) = same.find_map(|known| known.program.upgrade()) {
        return Ok(program);
    }

    let program = Arc::new(compile(set, usage)?);
    programs.push(CachedProgram {
        set: set.clone(),
        usage,
        program: Arc::downgrade(&program),
    });
    Ok(program)
}

/// Compiles all rules of a set, and returns its error messages.
pub(super) fn check(set: &FileSet) -> Result<(), Vec<String>> {
    compile(
        set,
        RuleSetOptions {
            paranoia: PARANOIA_MAX,
            has_responses: true,
        },
    )
    .map(drop)
}

fn compile(set: &FileSet, usage: RuleSetOptions) -> Result<Program, Vec<String>> {
    let unpacked = unpack(set).map_err(|problem| vec![problem.to_string()])?;
    let mut files = Files::default();
    for (name, text) in unpacked {
        files.insert(name, text);
    }

    let last_phase = if usage.has_responses {
        Phase::ResponseBody
    } else {
        Phase::Body
    };
    let settings = Settings {
        last_phase,
        ..Settings::new(usage.paranoia)
    };
    let compiled = RuleSet::parse(&files).and_then(|rules| Program::compile(&rules, &settings));
    compiled.map_err(|problems| {
        let more = problems.len().saturating_sub(PROBLEMS_MAX);
        let mut texts: Vec<String> = problems
            .iter()
            .take(PROBLEMS_MAX)
            .map(Problem::to_string)
            .collect();
        texts.extend((more > 0).then(|| format!("{more} more errors")));
        texts
    })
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
        scratches.retain(|(known, _)| known.strong_count() > 0);
        let is_same = |(known, _): &(Weak<Program>, Scratch)| {
            std::ptr::eq(known.as_ptr(), Arc::as_ptr(program))
        };
        // Remove the scratch while in use, so that a panic can't leave corrupt state in the list.
        let (known, mut scratch) = match scratches.iter().position(is_same) {
            Some(at) => scratches.swap_remove(at),
            None => (Arc::downgrade(program), Scratch::default()),
        };
        let output = compute(&mut scratch);
        scratches.push((known, scratch));
        output
    })
}
