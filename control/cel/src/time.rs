//! Timestamps and durations.

use std::{cmp::Ordering, fmt, ops::RangeInclusive};

use k8s_openapi::jiff::{SignedDuration, Timestamp, civil::DateTime, tz::TimeZone};
use naru_model::rfc3339;

use super::{EvalError, NO_OVERLOAD, Value, eval::Evaluated, failed};

const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
/// Valid timestamps, in seconds since 1970: the years 1 to 9999.
const SECONDS: RangeInclusive<i64> = -62_135_596_800..=253_402_300_799;
const NANOS_PER_SECOND: i128 = 1_000_000_000;
const TOO_FAR: &str = "timestamp overflow";
const OVERFLOW: &str = "integer overflow";

/// A point in time. Keeps the UTC offset that it was written with, which only `string(…)` shows.
#[derive(Debug, Clone, Copy)]
pub struct Moment {
    /// Seconds since 1970.
    seconds: i64,
    nanos: i32,
    offset_minutes: i32,
}

impl Moment {
    fn new(nanos: i128, offset_minutes: i32) -> Option<Self> {
        let seconds = i64::try_from(nanos.div_euclid(NANOS_PER_SECOND)).ok()?;
        let nanos = nanos.rem_euclid(NANOS_PER_SECOND) as i32;
        SECONDS.contains(&seconds).then_some(Self { seconds, nanos, offset_minutes })
    }

    /// The timestamp for the local time `local` at a UTC offset of `offset_minutes`.
    pub fn of_local(local: DateTime, offset_minutes: i64) -> Option<Self> {
        let nanos = local.duration_since(EPOCH).as_nanos();
        let ahead = i128::from(offset_minutes) * 60 * NANOS_PER_SECOND;
        Self::new(nanos - ahead, i32::try_from(offset_minutes).ok()?)
    }

    /// Seconds since 1970.
    pub fn seconds(self) -> i64 {
        self.seconds
    }

    fn nanos(self) -> i128 {
        i128::from(self.seconds) * NANOS_PER_SECOND + i128::from(self.nanos)
    }

    pub fn plus(self, duration: SignedDuration) -> Evaluated {
        let sum = Self::new(self.nanos() + duration.as_nanos(), self.offset_minutes);
        sum.map_or_else(|| failed(TOO_FAR), |sum| Ok(Value::Timestamp(sum)))
    }

    pub fn minus(self, duration: SignedDuration) -> Evaluated {
        let difference = Self::new(self.nanos() - duration.as_nanos(), self.offset_minutes);
        difference.map_or_else(|| failed(TOO_FAR), |difference| Ok(Value::Timestamp(difference)))
    }

    /// The duration from `other` to this moment.
    pub fn since(self, other: Self) -> Evaluated {
        duration(self.nanos() - other.nanos())
    }

    /// Whether it is the start of the year 1, which is the zero value of Go's `time.Time`.
    pub fn is_zero(self) -> bool {
        self.seconds == *SECONDS.start() && self.nanos == 0
    }

    /// The local time at a UTC offset of `seconds_ahead`.
    fn local(self, seconds_ahead: i64) -> Option<DateTime> {
        let seconds = self.seconds.checked_add(seconds_ahead)?;
        EPOCH.checked_add(SignedDuration::new(seconds, self.nanos)).ok()
    }
}

impl PartialEq for Moment {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Moment {}

impl PartialOrd for Moment {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Moment {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.seconds, self.nanos).cmp(&(other.seconds, other.nanos))
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let local = self.local(i64::from(self.offset_minutes) * 60).unwrap_or(DateTime::MAX);
        write!(formatter, "{}", local.strftime("%Y-%m-%dT%H:%M:%S%.f"))?;
        if self.offset_minutes == 0 {
            return formatter.write_str("Z");
        }
        let (sign, ahead) = (if self.offset_minutes < 0 { '-' } else { '+' }, self.offset_minutes.abs());
        write!(formatter, "{sign}{:02}:{:02}", ahead / 60, ahead % 60)
    }
}

/// A duration, or an error if it does not fit into Go's 64 bits of nanoseconds.
fn duration(nanos: i128) -> Evaluated {
    match i64::try_from(nanos) {
        Ok(nanos) => Ok(Value::Duration(SignedDuration::from_nanos(nanos))),
        Err(_) => failed(OVERFLOW),
    }
}

pub fn add_durations(one: SignedDuration, other: SignedDuration) -> Evaluated {
    duration(one.as_nanos() + other.as_nanos())
}

pub fn subtract_durations(one: SignedDuration, other: SignedDuration) -> Evaluated {
    duration(one.as_nanos() - other.as_nanos())
}

/// The conversions `timestamp(…)` and `duration(…)`.
pub fn convert(to: &str, input: &Value) -> Evaluated {
    match (to, input) {
        ("timestamp", Value::Timestamp(_)) | ("duration", Value::Duration(_)) => Ok(input.clone()),
        ("timestamp", Value::String(text)) => {
            let Some(written) = rfc3339::read(text, rfc3339::SECONDS) else {
                return failed("type conversion error from 'string' to 'google.protobuf.Timestamp'");
            };
            let moment = Moment::of_local(written.local, written.offset_minutes);
            moment.map_or_else(|| failed(TOO_FAR), |moment| Ok(Value::Timestamp(moment)))
        }
        ("timestamp", Value::Int(seconds)) => {
            let moment = Moment::new(i128::from(*seconds) * NANOS_PER_SECOND, 0);
            moment.map_or_else(|| failed(TOO_FAR), |moment| Ok(Value::Timestamp(moment)))
        }
        ("duration", Value::String(text)) => match parse_duration(text) {
            Some(duration) => Ok(Value::Duration(duration)),
            None => failed("type conversion error from 'string' to 'google.protobuf.Duration'"),
        },
        _ => Err(NO_OVERLOAD),
    }
}

/// Functions that read a part of a timestamp or duration, such as `getHours`.
pub fn call(name: &str, args: &[Value]) -> Evaluated {
    match args {
        // For a duration it is the total, such as 90 minutes, not the part that a clock would show.
        [Value::Duration(duration)] => Ok(Value::Int(match name {
            "getHours" => duration.as_secs() / 3600,
            "getMinutes" => duration.as_secs() / 60,
            "getSeconds" => duration.as_secs(),
            "getMilliseconds" => (duration.as_nanos() / 1_000_000) as i64,
            _ => return Err(NO_OVERLOAD),
        })),
        [Value::Timestamp(time)] => part(name, *time, 0),
        [Value::Timestamp(time), Value::String(zone)] => part(name, *time, seconds_ahead(zone, *time)?),
        _ => Err(NO_OVERLOAD),
    }
}

/// The UTC offset, in seconds, of a time zone such as `Europe/Oslo` or `+01:30`.
fn seconds_ahead(zone: &str, time: Moment) -> Result<i64, EvalError> {
    let Some((hours, minutes)) = zone.split_once(':') else {
        if matches!(zone, "" | "UTC" | "Local") {
            return Ok(0);
        }
        let Ok(known) = TimeZone::get(zone) else { return failed(format!("unknown time zone {zone}")) };
        let last = if time.seconds < 0 { Timestamp::MIN } else { Timestamp::MAX };
        return Ok(known.to_offset(Timestamp::from_second(time.seconds).unwrap_or(last)).seconds().into());
    };
    let number = |text: &str| {
        let problem = |_| EvalError::Failed(format!("strconv.Atoi: parsing {text:?}: invalid syntax"));
        text.parse::<i64>().map_err(problem)
    };
    let (hours, minutes) = (number(hours)?, number(minutes)?);
    if !(0..60).contains(&minutes) {
        return failed(format!("timezone offset minutes out of range [0, 59]: {zone}"));
    }
    let minutes = if zone.starts_with('-') { -minutes } else { minutes };
    Ok(hours.saturating_mul(3600).saturating_add(minutes * 60))
}

fn part(name: &str, time: Moment, seconds_ahead: i64) -> Evaluated {
    let Some(local) = time.local(seconds_ahead) else { return failed(TOO_FAR) };
    Ok(Value::Int(match name {
        "getFullYear" => local.year().into(),
        "getMonth" => i64::from(local.month()) - 1,
        "getDate" => local.day().into(),
        "getDayOfMonth" => i64::from(local.day()) - 1,
        "getDayOfWeek" => local.weekday().to_sunday_zero_offset().into(),
        "getDayOfYear" => i64::from(local.day_of_year()) - 1,
        "getHours" => local.hour().into(),
        "getMinutes" => local.minute().into(),
        "getSeconds" => local.second().into(),
        "getMilliseconds" => local.millisecond().into(),
        _ => return Err(NO_OVERLOAD),
    }))
}

/// Parses a string with the format `date-time`, which allows more notations than `timestamp(…)`.
pub fn parse_time(text: &str) -> Option<Moment> {
    if let Some(written) = rfc3339::read(text, rfc3339::SECONDS) {
        return Moment::of_local(written.local, written.offset_minutes);
    }
    match text.parse::<Timestamp>() {
        Ok(time) => Moment::new(time.as_nanosecond(), 0),
        Err(_) => Moment::of_local(text.parse().ok()?, 0),
    }
}

/// Parses a duration in Go's notation: `1h30m`, `-1.5s`.
pub fn parse_duration(text: &str) -> Option<SignedDuration> {
    naru_model::duration::parse_go(text).ok()
}

/// Writes a duration in seconds: `5400s`, `1.5s`.
pub fn format_duration(duration: SignedDuration) -> String {
    let seconds = duration.as_secs() as f64 + f64::from(duration.subsec_nanos()) / 1e9;
    format!("{seconds}s")
}
