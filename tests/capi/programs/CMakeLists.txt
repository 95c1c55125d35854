# The programs of ../hosts.py, built as a user's project would build them.
cmake_minimum_required(VERSION 3.13)
project(hosts C CXX)
set(CMAKE_CXX_STANDARD 11)
add_compile_options(-Wall -Wextra -Wpedantic -Werror)

find_package(woodward 999 QUIET)
if(woodward_FOUND)
  message(FATAL_ERROR "a request for a later version was accepted")
endif()
find_package(woodward 0.2 REQUIRED)

add_library(device SHARED device.c)

add_executable(shared host.c)
target_link_libraries(shared woodward::woodward device pthread)
add_executable(static host.c)
target_link_libraries(static woodward::static device)
# gold links the large debug archive in less than half the time. tests/clients/host covers the default linker.
find_program(GOLD ld.gold)
if(GOLD)
  target_link_options(static PRIVATE -fuse-ld=gold -s)
endif()

add_library(plugin MODULE host.c)
target_compile_definitions(plugin PRIVATE main=plugin_main)
target_link_libraries(plugin woodward::woodward device pthread)
add_executable(loader loader.c)
target_link_libraries(loader device dl)

add_executable(control control.cpp)
target_link_libraries(control woodward::woodward pthread)

add_executable(ending ending.cpp)
target_link_libraries(ending woodward::woodward pthread)
# The same program with the released headers.
add_executable(released ending.cpp)
target_include_directories(released BEFORE PRIVATE ../../released/43b82684)
target_link_libraries(released woodward::woodward pthread)

# hosts.py copies this file from the guide.
add_executable(guide ${CMAKE_BINARY_DIR}/guide.cpp)
target_link_libraries(guide woodward::woodward pthread)
add_executable(guide-with-tool ${CMAKE_BINARY_DIR}/guide-with-tool.cpp)
target_link_libraries(guide-with-tool woodward::woodward pthread)
