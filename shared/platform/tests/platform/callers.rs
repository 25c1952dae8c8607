//! Tests the errors that a client gets when its certificate is rejected.

use baton_platform::identity::{self, PeerAuthError};
use tonic::{Code, Status};

#[test]
fn request_without_client_certificate_is_unauthenticated() {
    let error = identity::of_request(&tonic::Request::new(())).unwrap_err();
    assert_eq!((&error, error.code()), (&PeerAuthError::NoCertificate, "BTN-0301"));
    let status = Status::from(error);
    assert_eq!(status.code(), Code::Unauthenticated);
    assert_eq!(
        status.message(),
        "BTN-0301 the connection has no client certificate. See \"baton ca --help\" to issue one, and put \
         ca.pem, cert.pem and key.pem in the identity directory."
    );
}

#[test]
fn wrong_identity_kind_maps_to_permission_denied() {
    let seen = "baton://agent/db1".parse().unwrap();
    let wrong = PeerAuthError::WrongKind { seen, wanted: "an operator", verb: "operator NAME --role ROLE" };
    assert_eq!(wrong.code(), "BTN-0302");
    let status = Status::from(wrong);
    assert_eq!(status.code(), Code::PermissionDenied);
    assert_eq!(
        status.message(),
        "BTN-0302 this call requires an operator, but the client certificate is for baton://agent/db1. Use \
         the certificate of an operator, issued by \"baton ca operator NAME --role ROLE\"."
    );
}

#[test]
fn certificate_without_identity_maps_to_permission_denied() {
    let params = rcgen::CertificateParams::new(vec!["db1".to_owned()]).unwrap();
    let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
    let reason = identity::of_certificate(certificate.der()).unwrap_err();
    let status = Status::from(PeerAuthError::Unusable { reason });
    assert_eq!(status.code(), Code::PermissionDenied);
    assert_eq!(
        status.message(),
        "BTN-0302 the client certificate is not usable: the certificate of `CN=rcgen self signed cert` has \
         no baton:// name. Use a certificate from this installation's CA; see \"baton ca --help\"."
    );
}
