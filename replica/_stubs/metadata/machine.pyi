from synod.metadata.tracking.capture.system_metrics import *
from synod.metadata.tracking.capture.system_metrics import SystemMonitor

Machine = SystemMonitor
