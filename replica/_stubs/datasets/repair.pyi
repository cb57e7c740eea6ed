from synod.datasets.repair import *
