//! Parses cron expressions, and detects those that different schedulers interpret differently.

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule};

const WEEKDAYS: [&str; 7] = ["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"];

pub(super) fn parse(fields: &[&str]) -> Result<Cron, String> {
    const FORMS: &str = "write minute, hour, day, month and weekday in quotes, such as '0 20 * * 1-5', optionally after a second, or a macro such as @daily";
    let has_fixed_times = fields.len() >= 5 && has_fixed_times(fields);
    let parser = CronParser::builder()
        .sloppy_ranges(true)
        .fixed_time_rule(if has_fixed_times { FixedTimeRule::All } else { FixedTimeRule::NoWildcard })
        // Spring requires both the day and the weekday to match, whereas cron requires only one of them.
        .dom_and_dow(fields.len() == 6)
        .build();
    match fields {
        ["@every" | "@reboot", ..] => {
            Err("it has no fixed times; use a period (`--once-per`) or a key (`--once-for`)".into())
        }
        [name] if name.starts_with('@') => {
            parser.parse(name).map_err(|_| format!("there is no such macro; {FORMS}"))
        }
        _ if matches!(fields.len(), 5 | 6) => parser.parse(&normalize(fields)).map_err(|error| {
            let remedy = eventbridge(fields).unwrap_or_else(|| FORMS.to_owned());
            format!("{}; {remedy}", error.to_string().trim_end_matches('.'))
        }),
        _ => Err(format!("expected 5 or 6 fields, and found {}; {FORMS}", fields.len())),
    }
}

/// Whether the time of day in a valid expression has no wildcard.
pub(super) fn has_fixed_times(fields: &[&str]) -> bool {
    match fields {
        [name] => !name.eq_ignore_ascii_case("@hourly"),
        _ => fields.iter().rev().skip(3).all(|field| is_fixed(field)),
    }
}

/// Whether a field has only values and ranges. As in cron, a range may have a step.
fn is_fixed(field: &str) -> bool {
    !field.contains(['*', '?']) && !field.split(',').any(is_open_step)
}

/// Whether a list entry is a step without the end of a range, such as `1/2`.
fn is_open_step(entry: &str) -> bool {
    entry.contains('/') && !entry.contains('-')
}

/// Rewrites the expression for the parser, which counts weekdays from Sunday. Spring's week runs from Monday (1) to Sunday
/// (7), and only a range can begin with Sunday as 0.
fn normalize(fields: &[&str]) -> String {
    let text = fields.join(" ").replace('?', "*").to_ascii_uppercase();
    let Some((others, weekday)) = text.rsplit_once(' ').filter(|_| fields.len() == 6) else { return text };
    let entries =
        weekday.strip_prefix('+').unwrap_or(weekday).split(',').map(|entry| match entry.split_once('/') {
            Some(("*" | "", step)) => format!("1-7/{step}"),
            Some(("SUN", step)) => format!("7/{step}"),
            Some(("SUN-SUN", step)) => format!("0-7/{step}"),
            Some(_) if entry.starts_with("7-") => entry.replacen('7', "0", 1),
            _ => entry.to_owned(),
        });
    format!("{others} {}", entries.collect::<Vec<_>>().join(","))
}

/// If the expression requires either the day or the weekday to match, returns the variant that requires both.
pub(super) fn with_both_days(expression: &str, Cron { pattern, .. }: &Cron) -> Option<String> {
    let (others, weekday) = expression.rsplit_once(' ').filter(|_| expression.split(' ').count() == 5)?;
    let needs_both = weekday.starts_with('+') || pattern.is_dom_wildcard() || pattern.is_dow_wildcard();
    (!needs_both).then(|| format!("{others} +{weekday}"))
}

/// If the fields seem to be those of AWS EventBridge, which are minute to year, describes that and gives their spelling here.
/// EventBridge requires a `?` for the day or the weekday. In those positions Spring and Quartz have the hour and the month, for
/// which they allow none.
fn eventbridge(fields: &[&str]) -> Option<String> {
    let (&[minute, hour, day @ "?", month, weekday, _] | &[minute, hour, day, month, weekday @ "?", _]) =
        fields
    else {
        return None;
    };
    // EventBridge's weekdays run from Sunday (1) to Saturday (7), and `L` alone is Saturday. The number after `#` or `/` is
    // not a weekday.
    let entries = weekday.split(',').map(|entry| {
        let (days, rest) = entry.split_at(entry.find(['#', '/']).unwrap_or(entry.len()));
        let days = if days.eq_ignore_ascii_case("L") { "7" } else { days };
        (1..).zip(WEEKDAYS).fold(days.to_owned(), |days, (nth, name)| days.replace(&format!("{nth}"), name))
            + rest
    });
    let weekday = entries.collect::<Vec<_>>().join(",");
    let meant = [minute.trim_start_matches("cron("), hour, day, month, &weekday].join(" ").replace('?', "*");
    Some(format!(
        "six fields begin with the second here, but with the minute in EventBridge; for its meaning, write '{meant}'"
    ))
}

/// If a known scheduler interprets this valid expression differently, describes that and suggests an unambiguous spelling.
pub(super) fn ambiguity(expression: &str, cron: &Cron) -> Option<String> {
    let expression = expression.to_ascii_uppercase();
    let fields: Vec<_> = expression.split(' ').collect();
    if let Some(difference) = eventbridge(&fields) {
        return Some(difference);
    }
    let [time @ .., day, month, weekday] = &fields[..] else { return None };
    let (pattern, is_spring) = (&cron.pattern, fields.len() == 6);
    let spell = |day: &str, weekday: &str| format!("'{} {day} {month} {weekday}'", time.join(" "));
    if let Some(both) = with_both_days(&expression, cron)
        && (day.contains('*') || weekday.contains('*'))
    {
        return Some(format!(
            "the day or the weekday must match here, but cron can require both if one has a `*`; write '{both}' for both, or {} for either",
            spell(&day.replace('*', "1-31"), &weekday.replace('*', "0-6"))
        ));
    }
    let (plus, list) = weekday.split_at(usize::from(weekday.starts_with('+')));
    let (has, days) = (|test: fn(&str) -> bool| list.split(',').any(test), pattern.days_of_week.values());
    let other = if has(|entry| matches!(entry, "SUN-SUN" | "7-7" | "7-SUN")) {
        "Spring reads a range from Sunday to Sunday as every day (`*`)"
    } else if is_spring && *day == "?" && has(|entry| entry.starts_with(|c| matches!(c, '1'..='7'))) {
        "the weekday 1 is Monday here and in Spring, but Sunday in Quartz"
    } else if !is_spring
        && days.contains(&0)
        && has(|entry| is_open_step(entry) && !["*", "0", "SUN"].iter().any(|start| entry.starts_with(start)))
    {
        "a step of weekdays ends with Sunday here, but with Saturday in Kubernetes"
    } else {
        return None;
    };
    let name = |day: usize| WEEKDAYS[day % 7];
    let with_modifiers = list.split(',').filter(|entry| entry.contains(['#', 'L'])).map(|entry| {
        entry[..1].parse().map_or_else(|_| entry.to_owned(), |day| format!("{}{}", name(day), &entry[1..]))
    });
    let names: Vec<_> = days.iter().map(|day| name((*day).into()).to_owned()).chain(with_modifiers).collect();
    Some(format!(
        "{other}; name the days, which here are {}",
        spell(day, &format!("{plus}{}", names.join(",")))
    ))
}
