"""A guest agent on a socket that answers about freezes as qemu-ga does on Linux or on Windows."""

import contextlib
import json

import trio

HOLD_EXPIRED = "couldn't hold writes: fsfreeze is limited up to 10 seconds: "


class FreezingAgent:
    """*answers* replaces the next answer to a verb: text is an error, and None is no answer."""

    def __init__(self, volumes=2, **answers):
        self.volumes = volumes
        self.answers = answers
        self.frozen = 0
        self.verbs = []

    @contextlib.asynccontextmanager
    async def listening(self, path):
        with trio.socket.socket(trio.socket.AF_UNIX) as socket:
            await socket.bind(str(path))
            socket.listen()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(trio.serve_listeners, self._serve, [trio.SocketListener(socket)])
                yield self
                nursery.cancel_scope.cancel()

    async def _serve(self, stream):
        with contextlib.suppress(trio.BrokenResourceError):
            async for data in stream:
                request = json.loads(data.lstrip(b"\xff"))
                if request["execute"] == "guest-sync-delimited":
                    answer = {"return": request["arguments"]["id"]}
                elif not (answer := self._execute(request["execute"].rpartition("-")[2])):
                    return
                await stream.send_all(json.dumps(answer).encode() + b"\n")

    def _execute(self, verb):
        self.verbs.append(verb)
        usual = {
            "status": "frozen" if self.frozen else "thawed",
            "freeze": self.volumes,
            "thaw": self.frozen,
        }[verb]
        self.frozen = {"freeze": self.volumes, "thaw": 0}.get(verb, self.frozen)
        if verb not in self.answers:
            return {"return": usual}
        if isinstance(answer := self.answers.pop(verb), str):
            return {"error": {"class": "GenericError", "desc": answer}}
        return None if answer is None else {"return": answer}
