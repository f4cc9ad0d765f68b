"""The worker of `handlers.py`, with the threads of gevent."""

from gevent import monkey

monkey.patch_all()

import handlers
