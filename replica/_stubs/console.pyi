from synod.console import *
