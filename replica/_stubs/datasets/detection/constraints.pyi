from synod.datasets.detection.constraints import *
