#!/usr/bin/env escript
%% Usage: escript dynamic.escript STEPS
%%
%% Runs the steps that tests/embed/otp.rs has generated in Erlang/OTP. For each step it prints the result, and
%% the children in start order. A running child is shown with the tag of its function and its number of starts.
-module(dynamic).
-mode(compile).
-export([main/1, init/1, start_worker/2, handle_call/3]).

main([File]) ->
    logger:set_primary_config(level, none),
    process_flag(trap_exit, true),
    ets:new(starts, [named_table, public]),
    {ok, Text} = file:read_file(File),
    Steps = [[binary_to_atom(Word) || Word <- string:lexemes(Line, " ")] || Line <- string:lexemes(Text, "\n")],
    lists:foreach(fun(Step) -> report(step(Step)) end, Steps).

step([tree, Strategy]) ->
    catch gen_server:stop(root),
    ets:delete_all_objects(starts),
    supervisor:start_link({local, root}, ?MODULE, {root, Strategy});
step([add, Id, Restart, Start, Tag]) ->
    supervisor:start_child(group, worker(Id, Restart, [Start, Tag]));
step([stop, Id]) ->
    supervisor:terminate_child(group, Id);
step([again, Id]) ->
    %% In woodward, starting a running child succeeds.
    case supervisor:restart_child(group, Id) of
        {error, running} -> ok;
        Result -> Result
    end;
step([again_unplugged, Id]) ->
    ets:insert(starts, {unplugged}),
    Result = step([again, Id]),
    ets:delete(starts, unplugged),
    Result;
step([Verb, Id]) when Verb =:= remove; Verb =:= stop_and_remove ->
    Result = supervisor:terminate_child(group, Id),
    supervisor:delete_child(group, Id),
    Result;
step([exit, Id, Reason]) ->
    case lists:keyfind(Id, 1, supervisor:which_children(group)) of
        {_, Pid, _, _} when is_pid(Pid) ->
            gen_server:stop(Pid, Reason, infinity),
            await_reaction(Pid);
        _ ->
            {error, not_running}
    end;
step([restart_group]) ->
    ok = supervisor:terminate_child(root, group),
    supervisor:restart_child(root, group);
step([instance, Start, Tag]) ->
    supervisor:start_child(pool, [Start, Tag]);
step([remove_instance]) ->
    case instances() of
        [{_, Oldest} | _] -> supervisor:terminate_child(pool, Oldest);
        [] -> {error, not_found}
    end.

await_reaction(Pid) ->
    case lists:keymember(Pid, 2, supervisor:which_children(group)) of
        true -> await_reaction(Pid);
        false -> ok
    end.

report(Result) ->
    Word = case Result of {error, _} -> "error"; _ -> "ok" end,
    Children = [[" ", atom_to_list(Id), "=", label(Pid)] || {Id, Pid, _, _} <- supervisor:which_children(group)],
    io:format("~s~s~s~n", [Word, lists:reverse(Children), [[" job=", Label] || {Label, _} <- instances()]]).

instances() ->
    lists:sort([{label(Pid), Pid} || {_, Pid, _, _} <- supervisor:which_children(pool)]).

label(undefined) -> "down";
label(Pid) -> gen_server:call(Pid, label, infinity).

worker(Id, Restart, Arguments) ->
    #{id => Id, restart => Restart, start => {?MODULE, start_worker, Arguments}}.

supervisor(Id, Argument) ->
    #{id => Id, type => supervisor, start => {supervisor, start_link, [{local, Id}, ?MODULE, Argument]}}.

start_worker(Start, Tag) ->
    gen_server:start_link(?MODULE, {worker, Start, Tag}, [{timeout, 5} || Start =:= late]).

init({root, Strategy}) ->
    {ok, {#{intensity => 0}, [supervisor(group, {group, Strategy}), supervisor(pool, pool)]}};
init({group, Strategy}) ->
    {ok, {#{strategy => Strategy, intensity => 1000}, [worker(a, permanent, [ok, a]), worker(b, transient, [ok, b])]}};
init(pool) ->
    {ok, {#{strategy => simple_one_for_one, intensity => 0}, [worker(job, permanent, [])]}};
init({worker, ok, Tag}) ->
    case ets:member(starts, unplugged) of
        true -> {stop, unplugged};
        false -> {ok, lists:concat([Tag, "/", ets:update_counter(starts, Tag, 1, {Tag, 0})])}
    end;
init({worker, fail, _}) ->
    {stop, failed};
init({worker, late, _}) ->
    timer:sleep(infinity).

handle_call(label, _, Label) ->
    {reply, Label, Label}.
