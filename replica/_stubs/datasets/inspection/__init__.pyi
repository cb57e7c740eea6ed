from synod.datasets.inspection import *
