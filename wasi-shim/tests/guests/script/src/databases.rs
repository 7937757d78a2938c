//! The connections, parameters and results of Spin's database interfaces.

/// The open connection in `$slot`. For the operations `open` and `hold`, returns from the calling function instead.
#[macro_export]
macro_rules! connection {
    ($slot:ident, $operation:ident, |$address:ident| $open:expr) => {
        match *$operation {
            ["open", $address] => {
                *$slot = None;
                *$slot = Some($open?);
                return Ok("ok".to_owned());
            }
            ["hold"] => {
                std::mem::forget($slot.take());
                return Ok("ok".to_owned());
            }
            _ => $slot.as_ref().ok_or("not open")?,
        }
    };
}

/// Parses fields of the form `TYPE:TEXT` with the given match arms.
#[macro_export]
macro_rules! parameters {
    ($fields:expr, $($arms:tt)*) => {{
        let mut parameters = Vec::new();
        for &field in $fields {
            parameters.push(match field.split_once(':').unwrap_or((field, "")) {
                $($arms)*
                _ => return $crate::unknown(&[field]),
            });
        }
        parameters
    }};
}

#[macro_export]
macro_rules! sqlite_parameters {
    ($api:ident, $fields:expr) => {
        $crate::parameters! { $fields,
            ("null", _) => $api::Value::Null,
            ("int", text) => $api::Value::Integer(text.parse()?),
            ("real", text) => $api::Value::Real(text.parse()?),
            ("text", text) => $api::Value::Text(text.into()),
            ("blob", text) => $api::Value::Blob(text.into()),
        }
    };
}

/// Parses the parameters of a major version of the PostgreSQL interface. `unsigned` is for MySQL's.
#[macro_export]
macro_rules! rdbms_parameters {
    (2, $api:ident, $fields:expr, $($newer:tt)*) => {{
        use $api::ParameterValue as Value;
        $crate::parameters! { $fields,
            ("null", _) => Value::DbNull,
            ("bool", text) => Value::Boolean(text.parse()?),
            ("int8", text) => Value::Int8(text.parse()?),
            ("int16", text) => Value::Int16(text.parse()?),
            ("int32", text) => Value::Int32(text.parse()?),
            ("int64", text) => Value::Int64(text.parse()?),
            ("float32", text) => Value::Floating32(text.parse()?),
            ("float64", text) => Value::Floating64(text.parse()?),
            ("text", text) => Value::Str(text.into()),
            ("blob", text) => Value::Binary(text.into()),
            $($newer)*
        }
    }};
    (unsigned, $api:ident, $fields:expr,) => {
        $crate::rdbms_parameters! { 2, $api, $fields,
            ("long", length) => Value::Str("x".repeat(length.parse()?)),
            ("uint64", text) => Value::Uint64(text.parse()?),
        }
    };
    (3, $api:ident, $fields:expr, $($newer:tt)*) => {{
        use $crate::item;
        $crate::rdbms_parameters! { 2, $api, $fields,
            ("date", text) => Value::Date((item(text, 0)?, item(text, 1)?, item(text, 2)?)),
            ("time", text) => Value::Time((item(text, 0)?, item(text, 1)?, item(text, 2)?, item(text, 3)?)),
            ("datetime", text) => {
                let byte = |index| item::<u8>(text, index);
                Value::Datetime((item(text, 0)?, byte(1)?, byte(2)?, byte(3)?, byte(4)?, byte(5)?, item(text, 6)?))
            }
            ("timestamp", text) => Value::Timestamp(text.parse()?),
            $($newer)*
        }
    }};
    (4, $api:ident, $fields:expr,) => {{
        use $api::RangeBoundKind::{self, Exclusive, Inclusive};
        use $crate::items;
        type Bound<T> = Option<(T, RangeBoundKind)>;
        fn range<T>(mut bounds: Vec<Option<T>>) -> (Bound<T>, Bound<T>) {
            (bounds[0].take().zip(Some(Inclusive)), bounds[1].take().zip(Some(Exclusive)))
        }
        $crate::rdbms_parameters! { 3, $api, $fields,
            ("uuid", text) => Value::Uuid(text.into()),
            ("jsonb", text) => Value::Jsonb(text.into()),
            ("decimal", text) => Value::Decimal(text.into()),
            ("interval", text) => {
                Value::Interval($api::Interval { months: item(text, 0)?, days: item(text, 1)?, micros: item(text, 2)? })
            }
            ("range-int32", text) => Value::RangeInt32(range(items(text)?)),
            ("range-int64", text) => Value::RangeInt64(range(items(text)?)),
            ("range-decimal", text) => Value::RangeDecimal(range(items(text)?)),
            ("array-int32", text) => Value::ArrayInt32(items(text)?),
            ("array-int64", text) => Value::ArrayInt64(items(text)?),
            ("array-decimal", text) => Value::ArrayDecimal(items(text)?),
            ("array-text", text) => Value::ArrayStr(items(text)?),
        }
    }};
}

#[macro_export]
macro_rules! rdbms_columns {
    ($columns:expr) => {{
        let columns =
            $columns.iter().map(|column| format!("{}:{}", column.name, $crate::variant(&column.data_type)));
        columns.collect::<Vec<_>>().join(",")
    }};
}

/// Defines the functions `redis_arguments` and `redis_results`.
#[macro_export]
macro_rules! redis_conversions {
    ($api:ident) => {
        fn redis_arguments(fields: &[&str]) -> Vec<$api::RedisParameter> {
            let argument = |field: &str| match field.strip_prefix("int:") {
                Some(number) => $api::RedisParameter::Int64(number.parse().unwrap()),
                None => $api::RedisParameter::Binary(field.into()),
            };
            fields.iter().copied().map(argument).collect()
        }

        fn redis_results(results: Vec<$api::RedisResult>) -> Vec<String> {
            let result = |result| match result {
                $api::RedisResult::Status(status) => format!("Status({status})"),
                $api::RedisResult::Binary(bytes) => format!("Binary({})", $crate::Show::show(&bytes)),
                other => $crate::variant(&other),
            };
            results.into_iter().map(result).collect()
        }
    };
}

/// Runs an operation on the MQTT connection in `$slot`. The last argument is `await` for an `async` interface.
#[macro_export]
macro_rules! mqtt {
    ($slot:expr, $operation:ident, |$text:ident| $payload:expr $(, $wait:tt)?) => {{
        use spin_sdk::mqtt::{Connection, Qos};
        let slot = $slot;
        let connection = $crate::connection!(slot, $operation, |url| Connection::open(url, "", "", 30)$(.$wait)?);
        let ["publish", topic, qos, $text] = *$operation else { return $crate::unknown($operation) };
        let qos = [Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce][qos.parse::<usize>()?];
        $crate::show(connection.publish(topic, $payload, qos)$(.$wait)?)
    }};
}
