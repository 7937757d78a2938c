"""Autobahn's command, for Python 2.7. As in a browser, `*.localhost` is this host."""

import os
import site
import socket

# Zope's namespace package needs its `.pth` file.
site.addsitedir(os.environ["PYTHONPATH"])
resolve = socket.getaddrinfo
socket.getaddrinfo = lambda host, *rest: resolve("127.0.0.1", *rest)

from autobahntestsuite import wstest  # noqa: E402

wstest.run()
