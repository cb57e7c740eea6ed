from synod.datasets.content import *
