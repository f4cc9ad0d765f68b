import sys

import dchan

for letter in dchan.stream("spell", sys.argv[1], item_within="3s"):
    print(letter)
