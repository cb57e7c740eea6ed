"""The helpers that `test_synod_model` shares with other tests."""

from bench.model.calibration import Calibration, RoundCosts, StepCosts

STEPS = StepCosts(
    leading_turn_us=40,
    leading_command_us=0.2,
    leading_operation_us=0.1,
    following_turn_us=25,
    following_command_us=0.1,
    following_operation_us=0.1,
)
ALONE = StepCosts(
    leading_turn_us=10,
    leading_command_us=0.2,
    leading_operation_us=0.05,
    following_turn_us=0,
    following_command_us=0,
    following_operation_us=0,
)
MACHINE = Calibration(
    machine="made up",
    cores=2,
    hop_us=90,
    frame_in_us=40,
    frame_out_us=60,
    byte_us=0.001,
    rounds={
        "3": RoundCosts(answered_us=(200, 280), leading_us=180, following_us=120),
        "5": RoundCosts(answered_us=(300, 380, 450, 520), leading_us=320, following_us=120),
    },
    synced_rounds={
        "1": RoundCosts(answered_us=(700,), operation_us=0.2, leading_us=120, following_us=0),
        "3": RoundCosts(answered_us=(1200, 1400), operation_us=1.5, leading_us=450, following_us=320),
        "5": RoundCosts(answered_us=(1500, 1700, 1800, 1900), operation_us=2, leading_us=600, following_us=320),
    },
    served_frame_us=400,
    served_operation_us=6,
    served_command_us=3,
    client_frame_us=180,
    client_operation_us=2.5,
    node_frame_us=200,
    node_operation_us=2,
    node_command_us=3,
    apply_operation_us=1.2,
    apply_command_us=2,
    synced_frame_us=1000,
    synced_operation_us=7,
    sync_us=700,
    unsynced_us=8,
    log_operation_us=0.1,
    loop_us=50,
    busy_frame_us=1.2 * 380,
    busy_operation_us=1.2 * 4.5,
    steps={"multipaxos/3": STEPS, "multipaxos/5": STEPS, "epaxos/3": STEPS, "abd/3": STEPS, "null/1": ALONE},
)
