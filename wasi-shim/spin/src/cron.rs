//! Spin's cron triggers, as the schedules of Queues.
//!
//! Spin's expressions have the fields second, minute, hour, day of the month, month, day of the week, and optionally year. They
//! are in UTC. <https://github.com/spinframework/spin-trigger-cron#cron-expression-fields>

use std::collections::BTreeSet;

use naru_wasm_settings::CronTrigger;

use crate::{error::ManifestError, locked::LockedApplication};

/// The most bytes of an expression.
const MAX_EXPRESSION: usize = 200;
/// The most characters of a name, without the number that distinguishes equal ones.
const MAX_NAME: usize = 40;

const MONTHS: &str = "january february march april may june july august september october november december";
const DAYS: &str = "sunday monday tuesday wednesday thursday friday saturday";
/// The lowest and the highest value of each field, and the names of its values.
const FIELDS: [(u32, u32, &str); 6] =
    [(0, 59, ""), (0, 59, ""), (0, 23, ""), (1, 31, ""), (1, 12, MONTHS), (0, 6, DAYS)];

impl LockedApplication {
    /// The cron triggers. Each is named after its component; a component's second one gets the suffix `-2`.
    ///
    /// # Errors
    /// An expression is invalid, or no schedule has the same times.
    pub fn cron_triggers(&self) -> Result<Vec<CronTrigger>, ManifestError> {
        let (mut found, mut names) = (Vec::new(), BTreeSet::new());
        for trigger in self.triggers.iter().filter(|trigger| trigger.trigger_type == "cron") {
            let setting = |name: &str| {
                trigger.trigger_config[name]
                    .as_str()
                    .ok_or_else(|| ManifestError(format!("a trigger of type cron has no {name}")))
            };
            let (component, expression) = (setting("component")?, setting("cron_expression")?);
            let cron = convert(expression).map_err(|reason| {
                ManifestError(format!(
                    "the cron_expression \"{expression:.100}\" of component \"{component:.100}\" {reason}"
                ))
            })?;
            let label = label(component);
            let (mut name, mut number) = (label.clone(), 1);
            while !names.insert(name.clone()) {
                number += 1;
                name = format!("{label}-{number}");
            }
            found.push(CronTrigger { name, component: component.to_owned(), cron });
        }
        Ok(found)
    }
}

/// A DNS label that begins with a letter.
fn label(component: &str) -> String {
    let allowed =
        |letter: char| if letter.is_ascii_alphanumeric() { letter.to_ascii_lowercase() } else { '-' };
    let name: String = component.chars().map(allowed).take(MAX_NAME).collect();
    let name = name.trim_start_matches(|letter: char| !letter.is_ascii_lowercase()).trim_end_matches('-');
    if name.is_empty() { "cron".into() } else { name.into() }
}

/// The same times as six fields in the notation of a Queue.
fn convert(expression: &str) -> Result<String, String> {
    let expression = match expression.trim() {
        "@yearly" | "@annually" => "0 0 0 1 1 *",
        "@monthly" => "0 0 0 1 * *",
        "@weekly" => "0 0 0 * * 0",
        "@daily" => "0 0 0 * * *",
        "@hourly" => "0 0 * * * *",
        long if long.len() > MAX_EXPRESSION => return Err("is too long".into()),
        other => other,
    };
    let texts: Vec<_> = expression.split_whitespace().collect();
    match texts[..] {
        [_, _, _, _, _, _] | [_, _, _, _, _, _, "*"] => {}
        [_, _, _, _, _, _, _] => return Err("names years, which a schedule cannot: write * there".into()),
        _ => {
            return Err(
                "needs six fields: second, minute, hour, day of the month, month, day of the week".into()
            );
        }
    }
    let mut fields = Vec::new();
    for (text, (min, max, names)) in texts.into_iter().zip(FIELDS) {
        let values = values(text, min, max, names).ok_or_else(|| {
            format!("has the field \"{text}\": use {min} to {max}, with *, commas, ranges and steps")
        })?;
        fields.push(if values.len() as u32 > max - min {
            "*".to_owned()
        } else if names.is_empty() {
            text.to_owned()
        } else {
            values.iter().map(u32::to_string).collect::<Vec<_>>().join(",")
        });
    }
    if fields[3] != "*" && fields[5] != "*" {
        // Spin requires both to match, and a schedule either.
        return Err(
            "restricts the day of the month and that of the week: make one *, and check it in the component"
                .into(),
        );
    }
    Ok(fields.join(" "))
}

/// The values that a field allows. `None` if it is invalid.
fn values(text: &str, min: u32, max: u32, names: &str) -> Option<BTreeSet<u32>> {
    let is_weekday = names == DAYS;
    let value = |text: &str| {
        let text = text.to_ascii_lowercase();
        let named = names.split(' ').zip(min..).find(|(name, _)| text.len() >= 3 && name.starts_with(&text));
        let value = named.map(|(_, value)| value).or_else(|| text.parse().ok())?;
        // Sunday is also 7.
        (min..=max + u32::from(is_weekday)).contains(&value).then_some(value)
    };
    let mut all = BTreeSet::new();
    for part in text.split(',') {
        let (range, step) = match part.split_once('/') {
            Some((range, step)) => (range, Some(step.parse::<u8>().ok().filter(|step| *step > 0)?)),
            None => (part, None),
        };
        let (first, last) = match range.split_once('-') {
            None if matches!(range, "*" | "?") => (min, max),
            None => (value(range)?, if step.is_some() { max } else { value(range)? }),
            Some((first, last)) => (value(first)?, value(last)?),
        };
        let last = if is_weekday && last == 0 && first > 0 { 7 } else { last };
        if first > last {
            return None;
        }
        let values = (first..=last).step_by(step.unwrap_or(1).into());
        all.extend(values.map(|value| if is_weekday { value % 7 } else { value }));
    }
    Some(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expressions_keep_their_times() {
        for (expression, expected) in [
            ("1/2 * * * * *", "1/2 * * * * *"),
            ("0 1/2 11,12 5-10 * * *", "0 1/2 11,12 5-10 * *"),
            ("0 30 9 ? Jan-March MON-FRI", "0 30 9 * 1,2,3 1,2,3,4,5"),
            ("0 0 6 1-31 * Saturday-Sun", "0 0 6 * * 0,6"),
            ("0 0 6 * */6 7", "0 0 6 * 1,7 0"),
            ("0 0 0 */2 * 1-7", "0 0 0 */2 * *"),
            ("@daily", "0 0 0 * * *"),
        ] {
            assert_eq!(convert(expression).as_deref(), Ok(expected), "{expression}");
        }
    }

    #[test]
    fn times_that_no_schedule_has_are_refused() {
        for (expression, expected) in [
            ("0 3 * * *", "needs six fields"),
            ("0 0 3 * * * 2030", "names years"),
            ("0 0 3 13 * FRI", "restricts the day of the month and"),
            ("0 0 3 L * *", "the field \"L\""),
            ("0 0 3 * * 5#2", "the field \"5#2\""),
            ("60 * * * * *", "use 0 to 59"),
            ("*/0 * * * * *", "the field \"*/0\""),
            ("0 0 22-2 * * *", "the field \"22-2\""),
        ] {
            let error = convert(expression).unwrap_err();
            assert!(error.contains(expected), "{expression}: {error}");
        }
    }

    #[test]
    fn triggers_keep_their_names_whichever_components_are_retained() {
        let text = "spin_manifest_version = 2\napplication.name = 'shop'\n\
                    trigger.cron = [\n\
                    { component = 'Clean_Up', cron_expression = '0 0 3 * * *' },\n\
                    { component = 'clean-up', cron_expression = '0 0 4 * * *' }]\n\
                    component.Clean_Up.source = 'a.wasm'\ncomponent.clean-up.source = 'a.wasm'";
        let locked = LockedApplication::from_manifest(text, &[("a.wasm", "a.wasm")].into()).unwrap();
        let all = locked.cron_triggers().unwrap();
        assert_eq!([&all[0].name, &all[1].name], ["clean-up", "clean-up-2"]);
        let retained = locked.resolve(&[("SPIN_COMPONENTS_TO_RETAIN".into(), "clean-up".into())]).unwrap();
        assert_eq!(retained.triggers.unwrap().crons, all[1..]);
    }
}
