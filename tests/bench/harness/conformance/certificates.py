"""The Secrets and ConfigMaps that the suite creates in code."""
import datetime

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import rsa

INFRA, APP, WEB = (f"gateway-conformance-{name}" for name in ("infra", "app-backend", "web-backend"))


class Certificate:
    """Without `names`, it is that of a CA. Without `issuer`, it signs itself."""

    def __init__(self, names=(), issuer=None):
        self.key, issuer = rsa.generate_private_key(65537, 2048), issuer or self
        self.subject = x509.Name.from_rfc4514_string("CN=server" if names else "CN=ca")
        now, day = datetime.datetime.now(datetime.timezone.utc), datetime.timedelta(days=1)
        builder = x509.CertificateBuilder(
            issuer.subject, self.subject, self.key.public_key(), x509.random_serial_number(),
            now - day, now + 365 * day)
        builder = builder.add_extension(x509.BasicConstraints(not names, None), True)
        if names:
            # The suite makes a URI of each name that is no valid host.
            entries = [(x509.DNSName if "." in name and ":" not in name else x509.UniformResourceIdentifier)(name)
                       for name in names]
            builder = builder.add_extension(x509.SubjectAlternativeName(entries), False)
            builder = builder.add_extension(x509.ExtendedKeyUsage([x509.ExtendedKeyUsageOID.SERVER_AUTH]), False)
        self.pem = builder.sign(issuer.key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM).decode()

    def secret(self):
        key = self.key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption())
        return {"tls.crt": self.pem, "tls.key": key.decode()}


def create_all():
    """Returns the data of the Secrets and of the ConfigMaps, by namespace and name."""
    ca, host = Certificate(), "abc.example.com"
    certificates = {
        (WEB, "certificate"): Certificate(["*"]),
        (INFRA, "tls-validity-checks-certificate"): Certificate(["*", "*.org", "*.wildcard.org"]),
        (INFRA, "tls-checks-certificate"):
            Certificate([host, f"spiffe://{host}/test-identity", "other.example.com"], ca),
        (INFRA, "tls-passthrough-checks-certificate"): Certificate([host], ca),
        (APP, "tls-passthrough-checks-certificate"): Certificate([host], ca)}
    cas = {(INFRA, "tls-checks-ca-certificate"): ca, (INFRA, "mismatch-ca-certificate"): Certificate()}
    return ({key: certificate.secret() for key, certificate in certificates.items()},
            {key: {"ca.crt": certificate.pem} for key, certificate in cas.items()})
