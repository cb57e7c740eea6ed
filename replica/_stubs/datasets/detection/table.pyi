from synod.datasets.detection.table import *
