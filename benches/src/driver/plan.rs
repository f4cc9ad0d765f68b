use std::path::PathBuf;

use crate::{Contenders, Point, Setup, Workload, contender::Known, workload::ONE_CALL};

/// What is run.
#[derive(clap::Args)]
pub(crate) struct Plan {
    /// What is measured of each contender.
    #[arg(long, value_delimiter = ',', default_value = "throughput")]
    workloads: Vec<Workload>,
    /// Repetitions. Each goes through all points.
    #[arg(long, default_value_t = 5)]
    pub(super) reps: usize,
    /// How long each sends, in seconds.
    #[arg(long, default_value_t = 3.0, value_parser = secs)]
    pub(super) secs: f64,
    /// The sizes of messages, in bytes, instead of those that a workload has by itself.
    #[arg(long, value_delimiter = ',')]
    sizes: Vec<usize>,
    /// Only these cases of workloads that have several, as in the column `case`.
    #[arg(long, value_delimiter = ',')]
    cases: Vec<String>,
    /// Who is measured. The first is what the others are compared with.
    #[arg(long, value_delimiter = ',')]
    contenders: Vec<String>,
    /// Print one JSON object with all repetitions instead of tables.
    #[arg(long)]
    pub(super) json: bool,
    /// Draw the first figure of each workload into this file, an SVG: medians, quartiles, least and most.
    #[arg(long, value_parser = svg)]
    pub(super) plot: Option<PathBuf>,
}

impl Plan {
    /// All points, in the order of the table. Of those that cannot be run, it is said why not.
    pub(super) fn points(&self, contenders: &Contenders) -> anyhow::Result<Vec<Point>> {
        self.check_cases()?;
        let mut points = Vec::new();
        for &workload in &self.workloads {
            for size in self.sizes_of(workload) {
                for contender in &self.contenders {
                    points.extend(self.cases(contenders, workload, size, contender)?);
                }
            }
        }
        anyhow::ensure!(!points.is_empty(), "nothing is left to be run");
        Ok(points)
    }

    /// Each case that is asked for is one of some workload, and each workload that has several is left with one.
    fn check_cases(&self) -> anyhow::Result<()> {
        let several = || self.workloads.iter().filter(|workload| workload.cases().len() > 1);
        for workload in several() {
            let (word, cases) = (workload.word(), workload.cases());
            anyhow::ensure!(
                cases.iter().any(|case| self.wants(case)),
                "{word} has the cases {}, and none of: {}",
                cases.join(", "),
                self.cases.join(", ")
            );
        }
        for wanted in &self.cases {
            let is_case = several().any(|workload| workload.cases().contains(&&**wanted));
            anyhow::ensure!(is_case, "no workload that is to be run has a case {wanted}");
        }
        Ok(())
    }

    fn wants(&self, case: &str) -> bool {
        self.cases.is_empty() || self.cases.iter().any(|wanted| wanted == case)
    }

    fn sizes_of(&self, workload: Workload) -> Vec<usize> {
        match workload.has_sizes() {
            false => vec![0],
            true if self.sizes.is_empty() => workload.sizes().to_vec(),
            true => self.sizes.clone(),
        }
    }

    fn cases(
        &self,
        contenders: &Contenders,
        workload: Workload,
        size: usize,
        contender: &str,
    ) -> anyhow::Result<Vec<Point>> {
        let known = contenders.get(contender)?;
        let point = |case: &&str| Point {
            workload,
            case: (*case).to_owned(),
            contender: contender.to_owned(),
            size,
            secs: self.secs,
        };
        let wanted = |case: &&&str| workload.cases().len() == 1 || self.wants(case);
        let (mut points, mut said) = (Vec::new(), None);
        for point in workload.cases().iter().filter(wanted).map(point) {
            let lacks = match workload.is_of_dchan() {
                true => known.channel().err().map(|error| error.to_string()),
                false => lacks(known, &point),
            };
            match lacks {
                None => points.push(point),
                Some(lacks) if said.as_ref() == Some(&lacks) => {}
                Some(lacks) => {
                    // Where contenders are compared in each case, one may lack only some. Elsewhere the first speaks for all.
                    let case = if workload.compares_cases() { "" } else { &*point.case };
                    let what = format!("{} {case}", workload.word());
                    eprintln!(
                        "{contender} is left out of {}, {size} bytes: {lacks}",
                        what.trim_end()
                    );
                    said = Some(lacks);
                }
            }
        }
        Ok(points)
    }
}

/// What keeps a contender from a run, if anything does.
fn lacks(known: &Known, point: &Point) -> Option<String> {
    let has_calls = known.calls_for(point.workload).is_some();
    if point.workload.reads_streams() && !has_calls {
        return Some("it has no streams".to_owned());
    }
    if point.workload == Workload::Calls && point.case != ONE_CALL && !has_calls {
        return Some("it has no calls, and sends one message at a time instead".to_owned());
    }
    if point.workload == Workload::LightCallers && !has_calls {
        return Some("it has no calls".to_owned());
    }
    let Setup { senders, receivers, .. } = point.setup();
    if known.in_one_process && senders + receivers > 2 {
        return Some("its ends are in one process".to_owned());
    }
    known.player().lacks(point)
}

fn secs(word: &str) -> Result<f64, String> {
    let secs = word.parse().ok().filter(|secs| (0.01..=3600.0).contains(secs));
    secs.ok_or_else(|| "expected 0.01 to 3600".to_owned())
}

fn svg(word: &str) -> Result<PathBuf, String> {
    let file = PathBuf::from(word);
    match file.extension() {
        Some(extension) if extension == "svg" => Ok(file),
        _ => Err("expected the name of a file that ends in .svg".to_owned()),
    }
}
