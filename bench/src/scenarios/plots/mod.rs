//! Measures each [sweep](crate::scenarios::plots::growth) once, prints its figures and writes its plot.

mod growth;

use std::path::PathBuf;

use crate::args::Args;
use crate::error::Failure;
use crate::report::figures::cell;
use crate::report::svg::{self, Panel, Plot};
use crate::report::{self, SIDES};
use crate::scenarios::plan::{self, Plan};
use crate::scenarios::plots::growth::Sweep;
use crate::servers::disk::wait_for_idle_disk;

/// `kvorum-bench plots`.
pub async fn run(mut args: Args) -> Result<(), Failure> {
    let plan = Plan::from(&mut args, 1.5)?;
    let output = PathBuf::from(args.text("out", "target/plots"));
    let sweeps = plan::select(&mut args, &Sweep::ALL, Sweep::name)?;
    args.finish()?;
    std::fs::create_dir_all(&output)?;
    let mut notes = vec![report::programs_and_machine(&plan.options.programs)];
    notes.extend(plan.trial());
    println!("{}\n", notes.join("\n"));
    let mut failures = Vec::new();
    for sweep in sweeps {
        let (mut sides, mut notes) = ([Vec::new(), Vec::new()], notes.clone());
        for (side, name) in SIDES.iter().enumerate() {
            wait_for_idle_disk().await;
            eprintln!("{}, {name}", sweep.name());
            sides[side] = sweep.measure(&plan, side).await;
            if let Some(failure) = sides[side].iter().find_map(|step| step.failure.as_ref()) {
                notes.push(format!("{name} {failure}"));
                failures.push(format!("{} of {name}", sweep.name()));
            }
        }
        let steps: Vec<(f64, String)> =
            sweep.steps(&plan).into_iter().map(|size| (size as f64, label(sweep, size))).collect();
        let x_title = if sweep == Sweep::Values { "size of a value" } else { sweep.name() };
        let labels: Vec<&str> = steps.iter().map(|(_, label)| label.as_str()).collect();
        println!("## {}\n\n| {x_title} | | {} |", sweep.title(), labels.join(" | "));
        println!("|---|---|{}", "---|".repeat(steps.len()));
        let mut panels = Vec::new();
        for &(title, name, aspect) in sweep.panels() {
            let lines = std::array::from_fn(|side| {
                let values = sides[side].iter().map(|step| step.value(name, aspect));
                let cells: Vec<String> = values.clone().map(|value| cell(&value)).collect();
                println!("| {title} | {} | {} |", SIDES[side], cells.join(" | "));
                values.map(|value| value.map_or(f64::NAN, |value| value.0)).collect()
            });
            panels.push(Panel { title, lines });
        }
        let path = output.join(format!("{}.svg", sweep.name()));
        let plot = Plot { title: sweep.title(), x_title, steps, panels, notes };
        std::fs::write(&path, plot.render())
            .map_err(|error| format!("{}: {error}", path.display()))?;
        println!("\nWritten to {}.\n", path.display());
    }
    match failures.is_empty() {
        true => Ok(()),
        false => Err(format!("plots are incomplete: {}", failures.join(", ")).into()),
    }
}

fn label(sweep: Sweep, size: usize) -> String {
    match sweep {
        Sweep::Values if size >= 1 << 20 => format!("{} MiB", size >> 20),
        Sweep::Values if size >= 1 << 10 => format!("{} KiB", size >> 10),
        Sweep::Values => format!("{size} B"),
        _ => svg::short(size as f64),
    }
}
