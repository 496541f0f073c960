"""Which peer may send which message: one union of messages per role and direction.

Decoding rejects every other message.
"""

from __future__ import annotations

from parallelz.protocol.messages import (
    AbandonTasks,
    AbortTasks,
    ActorChanged,
    AskFiles,
    AskHistory,
    AskQueues,
    AskSaved,
    AskStacks,
    AskState,
    AttemptFailed,
    BatchEnded,
    BatchFinished,
    CancelTasks,
    CheckFiles,
    ClearEngines,
    ClearNamespace,
    CloseActor,
    ConfirmTasks,
    DebuggerSaid,
    DefineFunction,
    DrainChildren,
    DrainEngines,
    DropTasks,
    EndEngine,
    EngineDied,
    EngineJoined,
    EngineLeft,
    EngineReturned,
    EnginesFailed,
    EnginesMeasured,
    EnginesPaused,
    FetchValues,
    FilesChecked,
    Goodbye,
    InterruptEngines,
    InterruptTask,
    JobsQueued,
    Leaving,
    LiveOutput,
    MeasureEngines,
    NamespaceCleared,
    Notice,
    ProvideValue,
    Refused,
    Reply,
    ResumeTasks,
    RunBatch,
    RunMeanwhile,
    RunTask,
    SayHello,
    SendSignal,
    ShutdownEngines,
    SignalEngines,
    SignalSent,
    StacksTaken,
    StopEngine,
    StoreRecords,
    StoreTrouble,
    SubmitDirect,
    SubmitMap,
    SubmitTask,
    Supervises,
    TakeStacks,
    TaskEnded,
    TaskFinished,
    TasksConfirmed,
    TasksDropped,
    TellDebugger,
    TraceTasks,
    Welcome,
    WidgetsChanged,
    WidgetsUsed,
)
from parallelz.protocol.transfers import (
    CheckResults,
    CopyLost,
    CopyResult,
    DepotLeaving,
    DepotMeasured,
    DepotOpened,
    DropValues,
    FromReader,
    KeepResults,
    ReleaseResults,
    ResultLost,
    ResultReplaced,
    RoomWanted,
    ToReader,
)

FromClient = (
    DefineFunction
    | ResumeTasks
    | SubmitTask
    | SubmitMap
    | SubmitDirect
    | ProvideValue
    | CopyResult
    | ReleaseResults
    | FromReader
    | AbortTasks
    | CancelTasks
    | DrainEngines
    | AbandonTasks
    | JobsQueued
    | RunMeanwhile
    | AskState
    | AskStacks
    | AskFiles
    | InterruptEngines
    | SignalEngines
    | ClearEngines
    | ShutdownEngines
    | AskQueues
    | AskHistory
    | AskSaved
    | ConfirmTasks
    | WidgetsUsed
    | TellDebugger
    | Goodbye
)
FromEngine = (
    EngineReturned
    | TaskFinished
    | BatchFinished
    | LiveOutput
    | WidgetsChanged
    | DebuggerSaid
    | TasksDropped
    | NamespaceCleared
    | ActorChanged
    | SignalSent
    | StacksTaken
    | FilesChecked
    | RoomWanted
    | CopyLost
    | Leaving
    | Goodbye
)
FromSupervisor = (
    Supervises
    | DrainChildren
    | EngineDied
    | EnginesFailed
    | EnginesPaused
    | EnginesMeasured
    | SignalSent
    | StacksTaken
    | Goodbye
)
FromDepot = DepotOpened | DepotMeasured | DepotLeaving | CopyLost | FromReader | Goodbye
FromRecorder = Reply | StoreTrouble | Goodbye

Greeting = Welcome | Refused | SayHello
ToClient = (
    Greeting
    | TaskEnded
    | BatchEnded
    | TasksConfirmed
    | LiveOutput
    | AttemptFailed
    | WidgetsChanged
    | DebuggerSaid
    | FetchValues
    | CheckResults
    | ResultLost
    | ResultReplaced
    | ToReader
    | Reply
    | EngineJoined
    | EngineLeft
    | Notice
    | Goodbye
)
ToEngine = (
    Greeting
    | DefineFunction
    | RunTask
    | TraceTasks
    | KeepResults
    | RunBatch
    | DropTasks
    | InterruptTask
    | SendSignal
    | ClearNamespace
    | CloseActor
    | TakeStacks
    | CheckFiles
    | WidgetsUsed
    | TellDebugger
    | StopEngine
    | Goodbye
)
ToSupervisor = (
    Greeting | EndEngine | SendSignal | TakeStacks | MeasureEngines | StopEngine | Goodbye
)
ToDepot = Greeting | ToReader | DropValues | StopEngine | Goodbye
ToRecorder = Greeting | StoreRecords | AskHistory | Goodbye
