//! `--mutant` and the `mutants` subcommand. Both report an error in a build without the `mutants` feature.

#[cfg(not(feature = "mutants"))]
pub(crate) use disabled::{plant, run};
#[cfg(feature = "mutants")]
pub(crate) use enabled::{plant, run};

#[cfg(feature = "mutants")]
mod enabled {
    use std::fs::File;
    use std::io::Write;
    use std::path::Path;

    use crate::modes::mutants::{Effort, FirstSeeds, Ledger, matrix};
    use crate::plan::text_file;
    use anyhow::Context as _;
    use quorate_mutant_switch::Mutant;

    use crate::cli::arguments::MutantsArguments;

    /// The maximum size of a table of first seeds.
    const FIRST_SEEDS_BYTES_MAX: u64 = 1 << 20;

    fn read_first_seeds(path: &Path) -> anyhow::Result<FirstSeeds> {
        Ok(text_file::read(File::open(path)?, FIRST_SEEDS_BYTES_MAX)?.parse()?)
    }

    fn find(name: &str) -> anyhow::Result<Mutant> {
        crate::modes::mutants::find(name).with_context(|| format!("unknown mutant {name}"))
    }

    /// Enables the mutant with this ID for the whole process.
    pub(crate) fn plant(name: &str) -> anyhow::Result<()> {
        quorate_mutant_switch::plant(Some(find(name)?));
        Ok(())
    }

    /// Prints the kill matrix, and returns whether every mutant was detected.
    pub(crate) fn run(arguments: &MutantsArguments, out: &mut impl Write) -> anyhow::Result<bool> {
        let MutantsArguments { names, from, first_seeds, tries, cpu, ledger, scheduler } = arguments;
        let mut chosen = names.iter().map(|name| find(name)).collect::<anyhow::Result<Vec<Mutant>>>()?;
        if let Some(mutant) = chosen.iter().find(|mutant| mutant.is_in_checker()) {
            anyhow::bail!(
                "{} is a bug in a checker, so no seed can detect it: run `{}` to see the tests that do",
                mutant.id(),
                mutant.test_command()
            );
        }
        if chosen.is_empty() {
            chosen = Mutant::ALL.iter().copied().filter(|mutant| !mutant.is_in_checker()).collect();
        }
        let first_seeds = match first_seeds {
            Some(path) => read_first_seeds(path).with_context(|| format!("reading {}", path.display()))?,
            None => FirstSeeds::default(),
        };
        let path = ledger.as_deref();
        let context = || format!("opening the ledger {}", path.unwrap_or(Path::new("")).display());
        let mut ledger = Ledger::open(*scheduler, path).with_context(context)?;
        let effort = Effort { from: *from, tries: *tries, cpu_seconds_max: *cpu };
        let passed = matrix(&chosen, &first_seeds, effort, &mut ledger, out)?;
        writeln!(out, "scheduler: {scheduler}")?;
        Ok(passed)
    }
}

#[cfg(not(feature = "mutants"))]
mod disabled {
    use std::io::Write;

    use crate::cli::arguments::MutantsArguments;

    const NO_MUTANTS: &str = "this build contains no mutants: rebuild with `--features mutants`";

    pub(crate) fn plant(_: &str) -> anyhow::Result<()> {
        anyhow::bail!(NO_MUTANTS)
    }

    pub(crate) fn run(_: &MutantsArguments, _: &mut impl Write) -> anyhow::Result<bool> {
        anyhow::bail!(NO_MUTANTS)
    }
}
