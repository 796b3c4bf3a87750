"""Signs webhooks with the packages stripe and standardwebhooks, and sends them through a node.

The config is from docs/recipes/verify-webhooks.md. The target verifies the webhooks with the same packages.
"""
import base64
import sys
import time
from datetime import datetime, timezone

import standardwebhooks
import stripe

from gateway import parse_nodes, read_recipe, serve

OLD, NEW, OTHER = ("whsec_" + base64.b64encode(bytes([byte] * 24)).decode() for byte in (1, 251, 3))
# The signature breaks if the gateway changes the spaces or the encoding.
BODY = '{"id": "evt_1",  "object": "event", "name": "Zoë", "amount": 100}\n'
received = []


def sign_stripe(secrets, timestamp):
    first, *others = (stripe.WebhookSignature.generate_signature_header(BODY, secret, timestamp) for secret in secrets)
    return {"Stripe-Signature": first + "".join(other.removeprefix(f"t={timestamp}") for other in others)}


def verify_stripe(secret, headers, body):
    stripe.Webhook.construct_event(body, headers["stripe-signature"], secret)


def sign_standard(secrets, timestamp):
    moment = datetime.fromtimestamp(timestamp, timezone.utc)
    signatures = " ".join(standardwebhooks.Webhook(secret).sign("msg_1", moment, BODY) for secret in secrets)
    return {"webhook-id": "msg_1", "webhook-timestamp": str(timestamp), "webhook-signature": signatures}


def verify_standard(secret, headers, body):
    standardwebhooks.Webhook(secret).verify(body, dict(headers))


def receive(_path, headers, body):
    received.append((headers, body))
    return 200, "text/plain", []


def check(node, config, sign, verify):
    def is_accepted(*secrets, body=BODY, age_s=0):
        """Sends a webhook with a signature for each secret. The target knows the last secret."""
        status, _, _ = node.send("POST", "/hooks/stripe", sign(secrets, int(time.time()) - age_s), body.encode())
        assert (status, len(received)) in [(200, 1), (401, 0)], (status, received)
        if received:
            verify(secrets[-1], *received.pop())
        return status == 200

    def use_secrets(*names):
        config["policies"]["stripe"]["secrets"] = names
        node.apply(config)

    use_secrets("stripe-hook")
    assert is_accepted(OLD) and is_accepted(OLD, age_s=120)
    assert not is_accepted(OLD, body=BODY.replace("100", "900")) and not is_accepted(OLD, body=BODY.strip())
    assert not is_accepted(OLD, age_s=600) and not is_accepted(OLD, age_s=-600)
    assert not is_accepted(NEW)
    # While a sender rotates its secret, it signs with both.
    assert is_accepted(NEW, OLD)
    use_secrets("stripe-hook-new", "stripe-hook")
    assert is_accepted(OLD) and is_accepted(NEW) and not is_accepted(OTHER)
    use_secrets("stripe-hook-new")
    assert is_accepted(NEW) and is_accepted(OLD, NEW) and not is_accepted(OLD)


[node] = parse_nodes(sys.argv[1])
for name, secret in [("github-hook", OTHER), ("stripe-hook", OLD), ("stripe-hook-new", NEW)]:
    node.gwctl(f"secret set {name}", secret)
config = read_recipe("verify-webhooks.md", serve(receive))
check(node, config, sign_stripe, verify_stripe)
config["policies"]["stripe"]["format"] = "standard-webhooks"
check(node, config, sign_standard, verify_standard)
