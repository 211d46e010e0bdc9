"""Resolves the unknown payments of the guide's service."""

from ringfence.guard import Guard, Response

import provider

with Guard("postgresql:///shop") as guard:
    for effect in guard.unknown():
        charge = provider.find(effect.stable_key)
        response = Response.json({"charge": charge}, 201) if charge else None
        guard.resolve(effect, response, evidence=f"the provider's lookup returned {charge}")
        print(effect.resource, "was charged" if charge else "was not charged")

# Output:
# order/7 was not charged
