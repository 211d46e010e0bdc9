"""Declares that a call had no effect, so that a corrected call can use its slot."""

import ringfence

client = ringfence.Client()


@client.once("team/storage", "invite", slot="{ticket}", no_effect=ConnectionRefusedError)
def invite(ticket: str, user: str) -> str:
    if user not in ("ann", "bob"):
        raise ringfence.NoEffect(f"there is no user {user}")
    return f"invited {user}"


for user in ("bbo", "bob"):
    try:
        print(invite("T-119", user))
    except ringfence.NoEffect as error:
        print(error)

# Output:
# there is no user bbo
# invited bob
