from synod.datasets.inspection.inspection import *
