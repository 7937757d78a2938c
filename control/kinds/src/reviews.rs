//! Reviews: queries about tokens and permissions. They can only be created, and get a response but are never stored.

use k8s_openapi::api::{
    authentication::v1::{SelfSubjectReview, TokenReview},
    authorization::v1::{
        LocalSubjectAccessReview, SelfSubjectAccessReview, SelfSubjectRulesReview, SubjectAccessReview,
    },
};
use naru_model::ResourceInfo;

use super::Kind;

const AUTHENTICATION: &str = "authentication.k8s.io";
const AUTHORIZATION: &str = "authorization.k8s.io";

macro_rules! reviews {
    ($($name:ident: $object:ident, $group:expr, $plural:literal, $singular:literal, $namespaced:literal;)*) => { $(
        pub struct $name;

        impl Kind for $name {
            type Object = $object;

            fn resource(&self) -> &'static ResourceInfo {
                static RESOURCE: ResourceInfo = ResourceInfo {
                    group: $group,
                    namespaced: $namespaced,
                    verbs: &["create"],
                    ..ResourceInfo::core(stringify!($object), $plural, $singular, &[])
                };
                &RESOURCE
            }
        }
    )* };
}

reviews! {
    TokenReviews: TokenReview, AUTHENTICATION, "tokenreviews", "tokenreview", false;
    SelfSubjectReviews: SelfSubjectReview, AUTHENTICATION, "selfsubjectreviews", "selfsubjectreview", false;
    SubjectAccessReviews: SubjectAccessReview, AUTHORIZATION, "subjectaccessreviews", "subjectaccessreview", false;
    LocalSubjectAccessReviews:
        LocalSubjectAccessReview, AUTHORIZATION, "localsubjectaccessreviews", "localsubjectaccessreview", true;
    SelfSubjectAccessReviews:
        SelfSubjectAccessReview, AUTHORIZATION, "selfsubjectaccessreviews", "selfsubjectaccessreview", false;
    SelfSubjectRulesReviews:
        SelfSubjectRulesReview, AUTHORIZATION, "selfsubjectrulesreviews", "selfsubjectrulesreview", false;
}
