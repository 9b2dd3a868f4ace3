"""Both ends of a SASL exchange, without a connection between them."""
import base64
import hashlib
import hmac

from tornado import gen


@gen.coroutine
def run(exchange, answer):
    """Drive an exchange as a connection does: what it sent, each answered by `answer(its number, bytes)`."""
    sent = []
    wanted = next(exchange)
    while True:
        sent.append(wanted if isinstance(wanted, bytes) else (yield wanted))
        try:
            wanted = exchange.send(answer(len(sent), sent[-1]))
        except StopIteration:
            return sent


class ScramBroker(object):
    """The other end of SCRAM, as Kafka has it: it salts the password's bytes as they are.

    To be handed to `run`; ``name`` is who has come, as it was sent.
    """

    def __init__(self, password, hash=hashlib.sha256, salt=b"a salt", iterations=4096):
        self.hash, self.salt, self.iterations = hash, salt, iterations
        self.salted = hashlib.pbkdf2_hmac(hash().name, password, salt, iterations)
        self.name = self._first = None

    def __call__(self, number, message):
        return self.challenge(message) if number == 1 else self.outcome(message)

    def challenge(self, message):
        bare = message[len(b"n,,"):]
        name, nonce = bare.split(b",")
        self.name = name[len(b"n="):]
        answer = b"%ssuffix,s=%s,i=%d" % (nonce, base64.b64encode(self.salt), self.iterations)
        self._first = bare + b"," + answer
        return answer

    def outcome(self, message):
        bare, proof = message.rsplit(b",p=", 1)
        said = self._first + b"," + bare
        stored = self.hash(self._sign(self.salted, b"Client Key")).digest()
        mask = self._sign(stored, said)
        key = bytes(one ^ other for one, other in zip(mask, base64.b64decode(proof)))
        if self.hash(key).digest() != stored:
            return b"e=invalid-proof"
        return b"v=" + base64.b64encode(self._sign(self._sign(self.salted, b"Server Key"), said))

    def _sign(self, key, data):
        return hmac.new(key, data, self.hash).digest()
