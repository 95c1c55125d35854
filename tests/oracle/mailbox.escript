#!/usr/bin/env escript
%% Usage: escript mailbox.escript MAILBOX...
%%
%% Stops a supervised gen_server that traps exits while the messages of each MAILBOX are queued, and prints what
%% it has handled. `terminate` is printed for an orderly shutdown, because ractor has no post_stop after a crash.
-module(mailbox).
-mode(compile).
-export([main/1, init/1, handle_cast/2, terminate/2]).

main(Mailboxes) ->
    logger:set_primary_config(level, none),
    lists:foreach(fun(Text) -> run([list_to_atom(Word) || Word <- string:lexemes(Text, " ")]) end, Mailboxes).

run(Messages) ->
    Shutdown = case lists:member(hang, Messages) of true -> 2000; false -> infinity end,
    {ok, Root} = supervisor:start_link(?MODULE, {root, self(), Shutdown}),
    [{_, Writer, _, _}] = supervisor:which_children(Root),
    [gen_server:cast(Writer, Message) || Message <- [await_stop | Messages]],
    ok = supervisor:terminate_child(Root, writer),
    io:format("~s~n", [lists:join(" ", handled())]).

handled() ->
    receive {handled, Message} -> [atom_to_list(Message) | handled()] after 0 -> [] end.

init({root, Log, Shutdown}) ->
    Start = {gen_server, start_link, [?MODULE, {writer, Log}, []]},
    {ok, {#{}, [#{id => writer, start => Start, shutdown => Shutdown}]}};
init({writer, Log}) ->
    process_flag(trap_exit, true),
    {ok, Log}.

handle_cast(Message, Log) ->
    Log ! {handled, Message},
    case Message of
        await_stop -> await_stop();
        echo -> gen_server:cast(self(), echo);
        fail -> exit(disk_full);
        panic -> error(on_purpose);
        hang -> timer:sleep(infinity);
        _ -> ok
    end,
    {noreply, Log}.

await_stop() ->
    {messages, Queued} = process_info(self(), messages),
    case lists:keymember('EXIT', 1, Queued) of
        true -> ok;
        false -> timer:sleep(1), await_stop()
    end.

terminate(shutdown, Log) -> Log ! {handled, terminate};
terminate(_, _) -> ok.
