//! Writes and reads a child's restart settings as options of `woodward units admit`. Each option is
//! named after its key in the tree file.

use std::time::Duration;

use woodward_engine::account::Terms;
use woodward_engine::spec::{Backoff, Exhausted, Limit};
use woodward_model::util::values::durations::show;
use woodward_model::util::values::quantities;

/// Returns the options for these settings.
pub(in crate::units) fn format(terms: &Terms) -> Vec<String> {
    let seconds = |period: u32| show(Duration::from_secs(period.into()));
    let mut options = Vec::new();

    if let Some((intensity, period)) = terms.intensity {
        options
            .extend([format!("--intensity={intensity}"), format!("--period={}", seconds(period))]);
    }
    if let Some(limit) = &terms.limit {
        options.push(format!("--limit-intensity={}", limit.intensity));
        options.push(format!("--limit-period={}", seconds(limit.period)));
        if limit.exhausted == Exhausted::Park {
            options.push("--limit-exhausted=park".to_owned());
        }
        if let Some(time) = limit.retry_after {
            options.push(format!("--limit-retry-after={}", show(time)));
        }
    }
    if let Some(backoff) = &terms.backoff {
        options.extend([
            format!("--backoff-immediate={}", backoff.immediate),
            format!("--backoff-first={}", show(backoff.first)),
            format!("--backoff-factor={}", backoff.factor),
            format!("--backoff-max={}", show(backoff.max)),
            format!("--backoff-jitter-percent={}", backoff.jitter_percent),
            format!("--backoff-reset-after={}", show(backoff.reset_after)),
        ]);
    }
    if terms.retries {
        options.push("--initial-start=retry".to_owned());
    }

    options
}

/// Reads the options, and also the words without dashes that the units of earlier releases pass.
pub(super) fn parse(words: &[&str]) -> Result<Terms, String> {
    let (options, older): (Vec<&str>, Vec<&str>) =
        words.iter().copied().partition(|word| word.starts_with("--"));
    let mut terms: Terms = older.join(" ").parse()?;

    for option in options {
        set(&mut terms, option)
            .ok_or_else(|| format!("the option {option} is unknown or has an invalid value"))?;
    }

    Ok(terms)
}

fn set(terms: &mut Terms, option: &str) -> Option<()> {
    let (name, value) = option.split_once('=')?;
    let time = || quantities::duration(value).ok();
    let seconds = || u32::try_from(time()?.as_secs()).ok();

    match name {
        "--intensity" => terms.intensity.get_or_insert_default().0 = value.parse().ok()?,
        "--period" => terms.intensity.get_or_insert_default().1 = seconds()?,
        "--limit-intensity" => limit(terms).intensity = value.parse().ok()?,
        "--limit-period" => limit(terms).period = seconds()?,
        "--limit-exhausted" if value == "park" => limit(terms).exhausted = Exhausted::Park,
        "--limit-retry-after" => limit(terms).retry_after = Some(time()?),
        "--backoff-immediate" => backoff(terms).immediate = value.parse().ok()?,
        "--backoff-first" => backoff(terms).first = time()?,
        "--backoff-factor" => backoff(terms).factor = value.parse().ok()?,
        "--backoff-max" => backoff(terms).max = time()?,
        "--backoff-jitter-percent" => backoff(terms).jitter_percent = value.parse().ok()?,
        "--backoff-reset-after" => backoff(terms).reset_after = time()?,
        "--initial-start" if value == "retry" => terms.retries = true,
        _ => return None,
    }

    Some(())
}

fn limit(terms: &mut Terms) -> &mut Limit {
    let exhausted = Exhausted::Escalate;

    terms.limit.get_or_insert(Limit {
        intensity: 0,
        period: 1,
        exhausted,
        retry_after: None,
        min_uptime: None,
    })
}

fn backoff(terms: &mut Terms) -> &mut Backoff {
    terms.backoff.get_or_insert_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn named_options_mean_the_same_as_the_words_of_installed_units() {
        let older = [
            "intensity=3/90s",
            "backoff=2,150ms,1.5,4000ms,7,0ms",
            "limit=4/60s,park,300000ms",
            "retries",
        ];
        let terms = parse(&older).unwrap();
        assert_eq!(terms.to_string(), older.join(" "));

        let options = format(&terms);
        assert_eq!(parse(&options.iter().map(String::as_str).collect::<Vec<_>>()), Ok(terms));
        assert!(parse(&["--period=soon"]).is_err());
    }
}
