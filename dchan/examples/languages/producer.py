import sys

import dchan

print(dchan.push("greetings", {"name": sys.argv[1]}))
