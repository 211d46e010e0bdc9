"""Creating a token, whose secret is only in the first response."""

from dataclasses import replace

from .._common.log import log
from .._common.types import Json
from ..errors import Unavailable
from .session import Call, Session, new_key, route

MAX_LOST_SECRETS = 3


async def create_token(session: Session, call: Call) -> Json:
    # Under the caller's own key, an earlier call may have received the secret, and the token may be in use.
    if call.key is not None:
        token: Json = (await session.send(call)).body
        if not token.get("secret"):
            advice = "if that was lost, revoke the token and create another under a new key"
            log.warning("the secret of %s was only in the first response; %s", token["id"], advice)
        return token

    for _ in range(MAX_LOST_SECRETS):
        new: Json = (await session.send(replace(call, key=new_key()))).body
        if new.get("secret"):
            return new
        await session.clean_up(Call("DELETE", route("/v1/tokens/{}", new["id"]), headers=call.headers))

    problem = f"the responses with the secrets of {MAX_LOST_SECRETS} new tokens were lost"
    raise Unavailable(f"{problem}; check the connection to the cluster, and create the token again")
