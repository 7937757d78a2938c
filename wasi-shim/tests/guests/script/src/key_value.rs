//! The commands of `wasi:keyvalue`.

/// Runs an operation that both drafts have. `$page` lists the keys at a cursor, which it takes as text.
#[macro_export]
macro_rules! wasi_key_value {
    ($api:ident, $bucket:ident, $operation:ident, $page:expr) => {{
        use $crate::{Show as _, owned, show};
        match *$operation {
            ["get", key] => show($bucket.get(key)),
            ["set", key, value] => show($bucket.set(key, value.as_bytes())),
            ["delete", key] => show($bucket.delete(key)),
            ["exists", key] => show($bucket.exists(key)),
            ["keys"] => {
                let mut all = $page(None)?;
                while let Some(cursor) = all.cursor {
                    let page = $page(Some(&cursor.show()))?;
                    all.keys.extend(page.keys);
                    all.cursor = page.cursor;
                }
                Ok($crate::sorted(all.keys).show())
            }
            ["page", ref cursor @ ..] => {
                let page = $page(cursor.first().copied())?;
                Ok(format!("{} {}", page.keys.len(), page.cursor.show()))
            }
            ["increment", key, delta] => show($api::atomics::increment(&$bucket, key, delta.parse()?)),
            ["get-many", ref keys @ ..] => show($api::batch::get_many(&$bucket, &owned(keys))),
            ["delete-many", ref keys @ ..] => show($api::batch::delete_many(&$bucket, &owned(keys))),
            ["set-many", ref pairs @ ..] => {
                let pairs: Vec<_> = pairs.chunks(2).map(|pair| (pair[0].into(), pair[1].into())).collect();
                show($api::batch::set_many(&$bucket, &pairs))
            }
            ["hold"] => Ok(std::mem::forget($bucket).show()),
            _ => $crate::unknown($operation),
        }
    }};
}

/// Defines the function `wasi_key_value` for the second draft.
#[macro_export]
macro_rules! wasi_key_value_draft2 {
    ($api:ident) => {
        fn wasi_key_value(
            cas: &mut Option<$api::atomics::Cas>,
            store: &str,
            operation: &[&str],
        ) -> $crate::Result {
            use $api::atomics::{Cas, CasError, swap};
            use $crate::show;
            let bucket = $api::store::open(store)?;
            match *operation {
                ["cas", key] => show(cas.insert(Cas::new(&bucket, key)?).current()),
                ["swap", value] => match swap(cas.take().ok_or("no cas")?, value.as_bytes()) {
                    Err(CasError::CasFailed(next)) => {
                        Ok(format!("conflict: {}", show(cas.insert(next).current())?))
                    }
                    result => show(result),
                },
                _ => $crate::wasi_key_value!($api, bucket, operation, |cursor: Option<&str>| bucket
                    .list_keys(cursor)),
            }
        }
    };
}
