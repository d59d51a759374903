//! An exploration as JSON.

use serde_json::{Value, json};

use super::outcome::{Exploration, Group, PlanVerdict, Report};
use crate::report::{ms, terminal};
use crate::rules::explore::TestSymptom;

/// The version of the JSON. It changes when a program that reads it must change.
const JSON_VERSION: u32 = 1;

impl Exploration {
    /// The result as JSON, for CI and other programs.
    pub fn to_json(&self) -> String {
        let reports = self.reports.iter().enumerate();
        let all = json!({
            "version": JSON_VERSION,
            "has_passed": self.has_passed(),
            "summary": self.summary(),
            "command": self.command,
            "program": self.program,
            "requests": self.requests,
            "runs": self.runs,
            "length_ms": ms(self.length),
            "tried": self.tried(),
            "met_nothing": self.count(|verdict| verdict == PlanVerdict::MetNothing),
            "left": self.left(),
            "reports": reports.map(|(index, one)| report(self, index, one)).collect::<Value>(),
            "undecided": self.undecided.iter().map(group).collect::<Value>(),
            "notes": self.notes.iter().map(group).collect::<Value>(),
            "warnings": self.warnings,
            "enough_budget_ms": self.enough_budget.map(ms),
            "plans": self.plans.iter().map(plan).collect::<Value>(),
            "document": terminal::json(&self.blocks()),
        });
        format!("{all:#}\n")
    }
}

fn report(exploration: &Exploration, index: usize, one: &Report) -> Value {
    json!({
        "symptoms": one.symptoms.iter().map(symptom).collect::<Value>(),
        "request": one.request,
        "fault": one.fault,
        "next": one.next,
        "output": one.output,
        "clean": one.clean,
        "schedule": one.schedule,
        "other_schedules": exploration.other_schedules(index, one).collect::<Value>(),
    })
}

fn symptom(one: &TestSymptom) -> Value {
    json!({ "kind": one.kind, "subject": one.subject, "text": one.text })
}

fn group(one: &Group) -> Value {
    json!({ "text": one.text, "schedules": one.schedules, "example": one.example })
}

fn plan((schedule, verdict): &(String, PlanVerdict)) -> Value {
    let name = match verdict {
        PlanVerdict::Passed => "passed",
        PlanVerdict::PassedOn => "passed-on",
        PlanVerdict::Accepted => "accepted",
        PlanVerdict::NotRepeated => "not-repeated",
        PlanVerdict::Reported(_) => "reported",
        PlanVerdict::MetNothing => "met-nothing",
        PlanVerdict::Trouble => "trouble",
        PlanVerdict::Left => "left",
        PlanVerdict::Noted => "noted",
    };
    json!({ "schedule": schedule, "verdict": name })
}
