from synod.metadata import *
