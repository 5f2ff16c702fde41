#!/usr/bin/env escript
%% A registered gen_server that returns its argument, and its client. For each line `run CALLERS BYTES MILLISECONDS` of its
%% input, the client prints the number of calls that it has made. Both end with their input.
-module(echo).
-mode(compile).
-export([main/1, init/1, handle_call/3]).

-define(SERVER, 'server@127.0.0.1').

init([]) -> {ok, 0}.

handle_call(Payload, _From, Count) -> {reply, Payload, Count + 1}.

main(["server"]) ->
    {ok, _} = gen_server:start({local, echo}, ?MODULE, [], []),
    io:format("ready~n"),
    io:get_line("");
main(["client"]) ->
    true = net_kernel:connect_node(?SERVER),
    io:format("ready~n"),
    take_orders().

take_orders() ->
    case io:fread("", "run ~d ~d ~d") of
        {ok, [Callers, Bytes, Millis]} ->
            Payload = binary:copy(<<7>>, Bytes),
            Until = erlang:monotonic_time(millisecond) + Millis,
            Main = self(),
            All = [spawn_link(fun() -> Main ! {self(), call(Payload, Until, 1)} end) || _ <- lists:seq(1, Callers)],
            io:format("~b~n", [lists:sum([receive {Caller, Calls} -> Calls end || Caller <- All])]),
            take_orders();
        _ ->
            ok
    end.

call(Payload, Until, Calls) ->
    Payload = gen_server:call({echo, ?SERVER}, Payload),
    case erlang:monotonic_time(millisecond) >= Until of
        true -> Calls;
        false -> call(Payload, Until, Calls + 1)
    end.
