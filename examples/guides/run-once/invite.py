"""A call that has had no effect leaves its slot open, also for other arguments."""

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
