from synod.cli import *
