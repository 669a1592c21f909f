"""A component that repeats what people tell it, and notes the numbers that it was told.

Usage: bot.py NAME SECRET PORT FILE   (its domain; its secret; where it connects; where it notes what comes)
"""

import sys

import slixmpp


class Bot(slixmpp.ComponentXMPP):
    def __init__(self, name, secret, port, file):
        super().__init__(name, secret, "127.0.0.1", port)
        self.file = open(file, "a", buffering=1)
        self.add_event_handler("message", self.answer)
        self.add_event_handler("disconnected", lambda _: self.connect("127.0.0.1", port))

    def answer(self, message):
        if message["type"] != "error":
            self.file.write(f"{message['from'].user} {message['body']}\n")
            message.reply(message["body"]).send()


name, secret, port, file = sys.argv[1:]
bot = Bot(name, secret, int(port), file)
bot.connect("127.0.0.1", int(port))
bot.loop.run_forever()
