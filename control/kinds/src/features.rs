//! Removes fields of features that are off by default in Kubernetes 1.37. As there, an object that already
//! has such a field keeps it.

/// Detects or clears the fields behind one feature gate in an object. Returns whether any was set.
pub type Feature<T> = fn(&mut T, FieldAction) -> bool;

/// The action of a [`Feature`] on its fields.
#[derive(Clone, Copy)]
pub enum FieldAction {
    Find,
    Take,
}

impl FieldAction {
    /// Applies the action to `fields`. Returns whether any had a value.
    pub fn apply<'a, T: 'a>(self, fields: impl IntoIterator<Item = &'a mut Option<T>>) -> bool {
        let mut fields = fields.into_iter();
        match self {
            Self::Find => fields.any(|field| field.is_some()),
            Self::Take => fields.filter_map(Option::take).count() > 0,
        }
    }
}

/// Clears the fields of `features` in `object`, unless `old`, the state before an update, has values for that
/// feature.
pub fn drop_disabled<T: Clone>(features: &[Feature<T>], object: &mut T, old: Option<&T>) {
    for feature in features {
        // The old state is only cloned and searched for the rare objects that use such a feature.
        if feature(object, FieldAction::Find)
            && !old.is_some_and(|old| feature(&mut old.clone(), FieldAction::Find))
        {
            feature(object, FieldAction::Take);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Pair = (Option<u8>, Option<u8>);

    const FEATURES: &[Feature<Pair>] =
        &[|pair, action| action.apply([&mut pair.0]), |pair, action| action.apply([&mut pair.1])];

    fn check(new: Pair, old: Option<Pair>, expected: Pair) {
        let mut object = new;
        drop_disabled(FEATURES, &mut object, old.as_ref());
        assert_eq!(object, expected, "{new:?} after {old:?}");
    }

    #[test]
    fn fields_of_disabled_features_are_dropped_unless_the_old_object_has_them() {
        check((Some(1), Some(2)), None, (None, None));
        check((Some(1), Some(2)), Some((None, None)), (None, None));
        check((Some(1), Some(2)), Some((Some(3), None)), (Some(1), None));
        check((Some(1), Some(2)), Some((Some(1), Some(2))), (Some(1), Some(2)));
        check((None, Some(2)), Some((Some(3), Some(4))), (None, Some(2)));
    }

    #[test]
    fn all_fields_of_a_disabled_feature_are_cleared() {
        let mut fields = [Some(1), None, Some(3)];
        assert!(FieldAction::Find.apply(fields.iter_mut()));
        assert_eq!(fields, [Some(1), None, Some(3)]);
        assert!(FieldAction::Take.apply(fields.iter_mut()));
        assert_eq!(fields, [None; 3]);
        assert!(!FieldAction::Find.apply(fields.iter_mut()) && !FieldAction::Take.apply(fields.iter_mut()));
    }
}
