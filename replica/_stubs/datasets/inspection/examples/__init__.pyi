from synod.datasets.inspection.examples import *
